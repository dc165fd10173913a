from support.servers.nodes import nodes  # noqa: F401
