"""The scrub of an open store, which ends with its log. `kudu_storage.scrub` adds tablets and closed directories."""
