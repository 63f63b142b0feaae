"""The node's end of the tunnels through which a manager calls the node's API. See manager/api/DESIGN.md."""
