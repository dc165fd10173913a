"""What embedded and replicated tablets share: checks before opening, recovery, read timestamps and maintenance."""
