"""Values and rules that all packages share: OpId, hybrid time, limits, majorities and backoff. Opens nothing."""
