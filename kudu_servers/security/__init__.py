"""A server's keys, certificates and tokens. docs/security.md is the manual.

options.py, secrets.py, expiries.py, member_certificate.py and keyring.py are imported by every server. The other
modules are imported when a server first needs keys.
"""
