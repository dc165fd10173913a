"""The scrub of an open store, which ends with its log. `kudu_storage.tablet.scrub` adds tablets and closed directories."""
