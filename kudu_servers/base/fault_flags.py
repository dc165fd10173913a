"""Kudu's flags that inject faults into connection negotiation, for tests of clients. Pure."""
from typing import Final

from kudu_servers.base.flags import INT32, Flag, Flags
from kudu_storage.rpc.negotiation.server_terms import NegotiationFaults

FAULT_FLAGS: Final = (
    Flag("rpc_negotiation_inject_delay_ms", 0,
         "For tests: milliseconds to wait before negotiating each new connection.", accepts=INT32, forceable=True),
    Flag("rpc_inject_invalid_authn_token_ratio", 0.0, "For tests: fraction of valid authentication tokens to reject.",
         runtime=True),
    Flag("rpc_inject_invalid_channel_bindings_ratio", 0.0,
         "For tests: fraction of Kerberos negotiations that send corrupt channel bindings.", runtime=True),
    Flag("rpc_send_channel_bindings", True, "For tests: if false, Kerberos negotiations send no channel bindings.",
         runtime=True),
)


def negotiation_faults(flags: Flags) -> NegotiationFaults:
    return NegotiationFaults(
        delay_s=flags["rpc_negotiation_inject_delay_ms"] / 1000,
        invalid_token_ratio=flags["rpc_inject_invalid_authn_token_ratio"],
        invalid_bindings_ratio=flags["rpc_inject_invalid_channel_bindings_ratio"],
        omits_bindings=not flags["rpc_send_channel_bindings"])
