"""Privileges on tables and columns, which the masters and the `privileges` commands share. See docs/privileges.md.

    patterns      finds the grants whose patterns match a name  pure
    policy        grants, and what they allow a user to do      pure
    policy_file   reads and validates a policy file
    explanation   says why a user has or lacks a privilege      pure
"""
