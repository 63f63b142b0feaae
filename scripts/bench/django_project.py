"""A Django project under gunicorn, with no health check, and the mistakes that its developers commonly make."""

from __future__ import annotations

import io
import re
import subprocess
import tarfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from scripts.bench.application import BASE
from tests.support.images import ImageBuilder, busybox_entries, tar_bytes, write_layout_tar

FILES: Final = {
    "Dockerfile": f"""FROM {BASE}
WORKDIR /app
COPY . .
CMD ["gunicorn", "--bind", "0.0.0.0:8000", "--workers", "2", "wsgi"]
""",
    ".dockerignore": "compose.yaml\n",
    "compose.yaml": """services:
  web:
    build: .
    ports: ["PUBLISHED:8000"]
    environment: {SECRET_KEY: abc}
    deploy: {replicas: REPLICAS}
""",
    "settings.py": """import os

SECRET_KEY = os.environ["SECRET_KEY"]
ALLOWED_HOSTS = ["*"]
ROOT_URLCONF = "urls"
LOGGING = {"version": 1, "handlers": {"out": {"class": "logging.StreamHandler"}}, "root": {"handlers": ["out"]}}
""",
    "wsgi.py": """import os

from django.core.wsgi import get_wsgi_application

os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
application = get_wsgi_application()
""",
    "urls.py": """from django.http import HttpResponse
from django.urls import path

urlpatterns = [path("", lambda request: HttpResponse("version 1"))]
""",
}


class Edit(NamedTuple):
    """A text replacement in one file.

    `cause` is the text that the deploy's output must contain to explain the mistake; empty for a harmless edit.
    """

    file: str
    old: str
    new: str
    cause: str = ""


GOOD_EDIT: Final = Edit("urls.py", "version 1", "version 2")
_CONNECT: Final = 'import os, socket\nsocket.create_connection(("127.0.0.1", 5432))'
# Mistakes that fail only at the update's deadline come first, since they take longest.
MISTAKES: Final[Mapping[str, Edit]] = {
    "bound-to-loopback": Edit("Dockerfile", "0.0.0.0:8000", "127.0.0.1:8000", "listens on 127.0.0.1:8000"),
    "wrong-published-target": Edit("compose.yaml", ":8000", ":5000", "listens on port 8000"),
    "typo-in-a-view": Edit("urls.py", 'HttpResponse("', 'HttpRespnse("', "status 500"),
    "syntax-error": Edit("settings.py", '["*"]', '["*"', "SyntaxError"),
    "missing-package": Edit("settings.py", "import os", "import os, dotenv", "No module named 'dotenv'"),
    "missing-variable": Edit("compose.yaml", "SECRET_KEY", "SECRETKEY", "KeyError: 'SECRET_KEY'"),
    "database-unreachable": Edit("settings.py", "import os", _CONNECT, "Connection refused"),
    "wrong-module": Edit("Dockerfile", '"wsgi"', '"shop.wsgi"', "No module named 'shop'"),
    "misspelled-command": Edit("Dockerfile", '"gunicorn"', '"gunicron"', "command not found"),
    "memory-limit": Edit("compose.yaml", "    build: .\n", "    build: .\n    mem_limit: 12m\n", "memory"),
}


def write_project(directory: Path, *, replicas: int, published: int) -> None:
    directory.mkdir()
    for name, text in FILES.items():
        (directory / name).write_text(text.replace("REPLICAS", str(replicas)).replace("PUBLISHED", str(published)))


def apply_edit(directory: Path, edit: Edit) -> None:
    path = directory / edit.file
    path.write_text(path.read_text().replace(edit.old, edit.new, 1))


def write_base_image(archive: Path) -> None:
    """Write an image with BusyBox and this machine's Python, gunicorn and Django, from Debian's packages."""
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w", dereference=True) as tar:
        for path in dict.fromkeys(_python_files()):
            tar.add(
                path, filter=lambda member: None if "/contrib" in member.name or "/config-" in member.name else member
            )
    builder = ImageBuilder().raw_layer(tar_bytes(busybox_entries()), "none").raw_layer(layer.getvalue(), "none")
    image = builder.build({"Env": ["PATH=/usr/bin:/bin"]}, history=[{"created_by": "a benchmark"}] * 2)
    write_layout_tar(archive, {BASE: image})


def _python_files() -> Iterator[Path]:
    python = Path("/usr/bin/python3")
    library = Path("/usr/lib", python.resolve().name)
    yield from (python, Path("/usr/bin/gunicorn"), library)
    yield from (Path("/usr/share/zoneinfo", name) for name in ("tzdata.zi", "zone1970.tab", "UTC", "America/Chicago"))
    for pattern in ("gunicorn*", "django", "asgiref", "sqlparse", "pytz", "packaging", "pkg_resources"):
        yield from Path("/usr/lib/python3/dist-packages").glob(pattern)
    linked = subprocess.check_output(["ldd", python, *library.glob("lib-dynload/*.so")], text=True)
    yield from map(Path, re.findall(r"(/\S+) \(0x", linked))
