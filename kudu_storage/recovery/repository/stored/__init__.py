"""The files that a repository has besides archived segments (docs/formats/repository.md)."""
