"""The line of standard error that a task's error message quotes."""

import pytest

from swarmpy.worker.logs.error_line import choose_error_line

ERROR = 'ERROR:  column "nme" does not exist'


@pytest.mark.parametrize(
    "after",
    [
        "",
        "\n\n",
        "LINE 1: SELECT nme FROM users\n               ^\n",
        "LINE 1: SELECT nme\n       ^\nHINT:  Perhaps you meant name.\nQUERY:  SELECT nme\nCONTEXT:  function f\n",
        "DETAIL:  Key (id)=(1) already exists.\n\n[SQL: INSERT]\n(Background on this error at: the manual)\n",
        "  Position: 8\n",
        "   12 | nme = 1;\n      | ^~~\n",
        "}\n----------\n",
    ],
)
def test_details_after_an_error_are_skipped(after):
    lines = f"starting\n{ERROR}\n{after}".encode().splitlines(keepends=True)
    assert choose_error_line(lines).decode().strip() == ERROR


@pytest.mark.parametrize(
    ("text", "expected"),
    [("", ""), ("^", "^"), ("x = (\n    ^\nSyntaxError: no", "SyntaxError: no"), ("starting\n失敗", "失敗")],
)
def test_any_other_last_line_is_kept(text, expected):
    assert choose_error_line(text.encode().splitlines()).decode() == expected


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        ("(missing dynamic library?) `/app`: No such file or directory", "exec /app: no such file or directory"),
        ("`/app`: Exec format error", "exec /app: exec format error"),
    ],
)
def test_cruns_exec_error_reads_like_runcs(message, expected):
    line = f'{{"msg":"exec container process {message}","level":"error","time":"2027-01-05T21:49:51.184523Z"}}\n'
    assert choose_error_line([line.encode()]).decode() == expected


@pytest.mark.parametrize(
    "lines",
    [
        (
            "[9] FATAL:  the database system is starting up",
            "[8] PANIC:  cause",
            "[1] LOG:  database system is shut down",
        ),
        ("[1] LOG:  starting", "[1] FATAL:  cause", "[1] DETAIL:  more"),
        ("0 [Note] starting", "0 [ERROR] cause", "0 [ERROR] Unknown storage engine", "0 [ERROR] Aborting"),
        ("[1] FATAL:  earlier", "[1] LOG:  running", "cause"),
    ],
)
def test_a_database_server_is_quoted_with_the_error_before_its_shutdown(lines):
    assert choose_error_line([line.encode() for line in lines]).endswith(b"cause")
