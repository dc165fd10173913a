ZONE_MAP_KEY: str

def may_have_nan(metadata: dict[str, bytes], width: int) -> bool:
    """Return False only if a column file's footer has a zone map that rules out NaN."""
