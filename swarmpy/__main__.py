"""`python -m swarmpy`: runs the CLI when the `swarmpy` script is not on PATH."""

from __future__ import annotations

from swarmpy.cli.start import main

if __name__ == "__main__":
    main()
