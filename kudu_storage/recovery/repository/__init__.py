"""A repository of backups and archived segments. docs/formats/repository.md has the layout and the protocols."""
