from support.evolving import cluster_client, place  # noqa: F401
