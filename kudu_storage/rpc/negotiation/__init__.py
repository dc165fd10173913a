"""RPC connection negotiation: header, feature flags, TLS, authentication, connection context. Messages in, bytes out.

    client                                          server
    hrpc 09 00 00
    NEGOTIATE features, authn types     ->
                                        <-          NEGOTIATE features, one authn type, SASL mechanisms
    TLS_HANDSHAKE ...                   <->         TLS_HANDSHAKE ...               if both offered TLS
    the rest is encrypted, unless both are on one machine and neither requires that
    SASL_INITIATE \\0 user \\0 password   ->                                          or TOKEN_EXCHANGE, JWT_EXCHANGE
                                        <-          SASL_SUCCESS                    or the same
    connection context, first RPCs      ->

- A client sends no secret and no RPC before all its requirements are met (terms.py decides that).
- A server reports a user only once the negotiation is done (server_terms.py chooses the method). It accepts an unproven
  name (PLAIN) only if it requires no authentication, and only from trusted addresses.
- After an error, a negotiation accepts no more input. A server sends its `farewell` before it closes.
May not touch: sockets. Only Kerberos reads files and contacts other machines, in steps that the connection runs as
Work.
"""
from kudu_storage.rpc.negotiation.client import Agreed, ClientNegotiation
from kudu_storage.rpc.negotiation.credentials import Credentials
from kudu_storage.rpc.negotiation.keytab import Keytab
from kudu_storage.rpc.negotiation.server import ServerNegotiation
from kudu_storage.rpc.negotiation.server_terms import Identity, ServerTerms, ServerTls
from kudu_storage.rpc.negotiation.steps import (
    APPLICATION_FEATURE_FLAGS,
    CONNECTION_HEADER,
    MAGIC,
    RPC_VERSION,
    TLS,
    Due,
    State,
    Work,
)
from kudu_storage.rpc.negotiation.subnets import is_trusted, trusted_subnets
from kudu_storage.rpc.negotiation.terms import EncryptionPolicy, Terms
from kudu_storage.rpc.negotiation.tls import TlsSession

__all__ = [
    "APPLICATION_FEATURE_FLAGS",
    "CONNECTION_HEADER",
    "MAGIC",
    "RPC_VERSION",
    "TLS",
    "Agreed",
    "ClientNegotiation",
    "Credentials",
    "Due",
    "EncryptionPolicy",
    "Identity",
    "Keytab",
    "ServerNegotiation",
    "ServerTerms",
    "ServerTls",
    "State",
    "Terms",
    "TlsSession",
    "Work",
    "is_trusted",
    "trusted_subnets",
]
