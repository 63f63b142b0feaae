"""Stack deploys: which of two overlapping ones wins, and how each has ended."""
