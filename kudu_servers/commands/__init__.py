"""The subcommands of `kudu-storage` that need this package or `consensus`. pyproject.toml has their entry points."""
