"""The network transport of replicas: both sides of Kudu's ConsensusService over Kudu RPC.

    names       replica names <-> UUIDs                                        pure
    configs     configs and states <-> RaftConfigPB, ConsensusStatePB          pure
    codes       rejections <-> error codes                                     pure
    payloads    operations in transit, as bytes of a log or of a request       pure
    wire        messages between replicas <-> bytes                            pure
    peers       outgoing RPCs, with one channel for each server
    ports       the protocols that replicas implement for the transport
    routes      routes incoming messages to this server's replicas
    admin       the administrative RPCs of masters and tools
    service     the handlers of ConsensusService
    identity    GetStatus
    krpc        Endpoint and KrpcTransport, which the rest of the program uses

May not touch: files. See docs/internals/transport.md.
"""
from consensus.transport._native import IncomingCall
from consensus.transport.krpc import Endpoint, KrpcTransport, TransportOptions
from consensus.transport.names import Names, uuid_of_name
from consensus.transport.payloads import LogBatches, Operations
from consensus.transport.ports import ReplicaAdmin

__all__ = ["Endpoint", "IncomingCall", "KrpcTransport", "LogBatches", "Names", "Operations", "ReplicaAdmin",
           "TransportOptions", "uuid_of_name"]
