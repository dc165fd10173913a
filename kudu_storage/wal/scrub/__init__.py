"""The scrub of an open store, which ends with its log. tablet/scrub adds tablets and closed directories."""
