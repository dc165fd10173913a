"""What a real master tells a client that connects: its CA certificate and a token. Only these two fields are read."""
import asyncio
from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

from kudu_storage.rpc import ClientConnection, Method

CONNECT_TO_MASTER = Method("kudu.master.MasterService", "ConnectToMaster")


def _response_type() -> Any:
    field = descriptor_pb2.FieldDescriptorProto
    file = descriptor_pb2.FileDescriptorProto(name="answer.proto", syntax="proto2")
    file.message_type.add(name="Answer", field=[
        field(name="ca_cert_der", number=3, type=field.TYPE_BYTES, label=field.LABEL_REPEATED),
        field(name="authn_token", number=4, type=field.TYPE_BYTES, label=field.LABEL_OPTIONAL)])
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(file.SerializeToString())
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("Answer"))


Answer = _response_type()


async def connect_response(master: ClientConnection) -> Any:
    """The response of a master that leads; it says so with its CA certificate."""
    async with asyncio.timeout(60):
        while True:
            reply = await master.call(CONNECT_TO_MASTER, b"", timeout_s=20, required_flags=(3,))
            response = Answer.FromString(bytes(reply.message))
            if response.ca_cert_der:
                return response
            await asyncio.sleep(0.05)       # it is elected meanwhile
