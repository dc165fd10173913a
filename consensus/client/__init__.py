"""The client of a replicated state machine: `consensus.connect()`."""
lazy from consensus.client.reports import GroupStatus, MemberStatus, StateCheck

__all__ = ["GroupStatus", "MemberStatus", "StateCheck"]
