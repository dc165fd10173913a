"""Asks the other masters about their catalogs, for a master that joins them or has moved. Runs on the event loop."""
import asyncio
from collections.abc import Iterable
from typing import NamedTuple

from consensus.transport.addresses import join_address
from consensus.transport.configs import address_from
from kudu_servers.base.server import ServerBase
from kudu_servers.master.group import Group, MasterDescription, spelled
from kudu_storage.common.protos import pb
from kudu_storage.errors import InvalidArgument, RpcError


class Survey(NamedTuple):
    """The masters that have responded, and by address the reason why nothing is known of a master's catalog."""

    masters: list[MasterDescription]
    unknown: dict[str, str]

    @property
    def leader(self) -> MasterDescription | None:
        return max((one for one in self.masters if one.leads), key=lambda one: one.term, default=None)

    @property
    def configs(self) -> list[pb.RaftConfigPB]:
        return [one.config for one in self.masters if one.config is not None]

    def address_of(self, uuid: bytes) -> str | None:
        return next((one.address for one in self.masters if one.uuid == uuid), None)


async def take_survey(base: ServerBase, group: Group, addresses: Iterable[str]) -> Survey:
    """Ask the masters at these addresses. If those are seeds, also ask this master and all that others name."""
    survey = Survey([], {})
    if not group.are_seeds:
        await _extend(survey, base, group, list(addresses))
        return survey
    own, asked = join_address(*base.advertised[0]), set[str]()
    named = [own, *addresses, *sorted(group.heard_of)]
    while new := {address.lower(): address for address in named if address and address.lower() not in asked}:
        asked.update(new)
        await _extend(survey, base, group, list(new.values()))
        named = [address_from(peer) for config in survey.configs for peer in config.peers]
    return _without_other_clusters(survey, base.uuid.encode(), own)


async def _extend(survey: Survey, base: ServerBase, group: Group, addresses: list[str]) -> None:
    async def describe(address: str) -> MasterDescription | str:
        try:
            return await group.describe(address)
        except (RpcError, InvalidArgument) as error:
            return error.detail

    for address, one in zip(addresses, await asyncio.gather(*map(describe, addresses)), strict=True):
        if isinstance(one, str):
            survey.unknown[address] = one
            continue
        survey.masters.append(one)
        if not one.is_empty and one.config is None and one.uuid != base.uuid.encode():
            survey.unknown[address] = "its catalog is not running yet"


def _without_other_clusters(survey: Survey, me: bytes, own: str) -> Survey:
    """An outdated seed may have become a master of another cluster. Prefer the one that has a place for this master."""
    def has_place(one: MasterDescription) -> bool:
        return one.config is not None and (
            peer_of(one.config, me) is not None or own.lower() in spelled(map(address_from, one.config.peers)))

    known = {peer.permanent_uuid for one in survey.masters if one.uuid != me and one.config and has_place(one)
             for peer in one.config.peers}
    return survey._replace(masters=[one for one in survey.masters if not known or one.config is None or has_place(one)
                                    or one.uuid == me or one.uuid in known])


def peer_of(config: pb.RaftConfigPB, uuid: bytes) -> pb.RaftPeerPB | None:
    return next((peer for peer in config.peers if peer.permanent_uuid == uuid), None)
