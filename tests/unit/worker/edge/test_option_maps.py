"""The map entries for the options of routes."""

from swarmpy.model.networking.route import RouteSpec
from swarmpy.model.networking.route_options import MAX_PAGE_BYTES
from swarmpy.worker.edge.option_maps import as_one_line, page_entries
from swarmpy.worker.edge.runtime_api import MAX_REQUEST_BYTES, format_command
from swarmpy.worker.edge.state import Route


def test_a_page_on_one_line_keeps_the_lines_of_scripts_and_preformatted_text():
    page = b"<p>a\r\nb</p>\n<SCRIPT\ndefer>// note\nrun()</script>\n<pre>c\nd</pre>\n"
    assert as_one_line(page).decode() == "<p>a b</p> <SCRIPT defer>// note\u2028run()</script> <pre>c&#10;d</pre>"


def test_the_largest_page_fits_into_a_command():
    route = Route(service_id="web", spec=RouteSpec("a", 80), error_page=b"<pre>" + b"\n" * (MAX_PAGE_BYTES - 6) + b"x")
    for key, value in page_entries([route]):
        assert len(format_command(("add", "map", "options.map", key, value))) < MAX_REQUEST_BYTES
