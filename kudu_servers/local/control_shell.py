"""Kudu's control protocol for test clusters, which its Java and Python harnesses speak on standard input and output.

A message is one line of JSON, or a 32-bit big-endian length and that many bytes of protobuf. Each request has one
response. The end of the input ends the cluster.
"""
import contextlib
import json
import os
from collections.abc import Iterable, Iterator
from typing import IO, Any, Final

from google.protobuf import json_format

from kudu_servers.base.flags import Flags
from kudu_servers.base.security_flags import SECURITY_FLAGS
from kudu_servers.local.cluster import LocalCluster
from kudu_servers.local.engines import arguments_of
from kudu_servers.local.kdc import MiniKdc, cluster_realm
from kudu_servers.local.layout import LocalServer
from kudu_servers.local.supervisor import HOST
from kudu_storage.common.limits import MIB
from kudu_storage.common.protos import enum_name, pb
from kudu_storage.errors import ClusterError, InvalidArgument, KuduStorageError, NotFound, Unsupported
lazy from kudu_servers.local.issuer import Issuer

MESSAGE_BYTES_MAX: Final = 1 * MIB
# Our master does not start with JWTs enabled if one of these flags is "disabled".
_NEEDED_BY_JWTS: Final = [flag for flag in SECURITY_FLAGS if flag.name in ("rpc_authentication", "rpc_encryption")]
_CODES: Final = ((NotFound, "NOT_FOUND"), (Unsupported, "NOT_SUPPORTED"), (InvalidArgument, "INVALID_ARGUMENT"),
                 (TimeoutError, "TIMED_OUT"), (OSError, "IO_ERROR"), (KuduStorageError, "RUNTIME_ERROR"))


def serve(requests: IO[bytes], responses: IO[bytes], *, is_json: bool, engine: str) -> None:
    """Serve requests until the input ends. Raises InvalidArgument for a message that is too long to be skipped."""
    with contextlib.closing(_Shell(engine)) as shell, contextlib.suppress(BrokenPipeError):
        for data in _lines(requests) if is_json else _frames(requests):
            try:
                fields = shell.handle(_parse(data, is_json))
            except (KuduStorageError, OSError) as error:
                fields = {"error": _status(error)}
            response = pb.ControlShellResponsePB(**fields)
            if is_json:
                responses.write(json_format.MessageToJson(response, indent=None).encode() + b"\n")
            else:
                responses.write(response.ByteSize().to_bytes(4, "big") + response.SerializeToString())
            responses.flush()


class _Shell:
    def __init__(self, engine: str) -> None:
        self._engine = engine
        self._cluster: LocalCluster | None = None
        self._issuer: Issuer | None = None
        self._kdc: MiniKdc | None = None
        self._services = contextlib.ExitStack()

    def handle(self, request: pb.ControlShellRequestPB) -> dict[str, Any]:
        """Carry out a request, and return the fields of its response."""
        verb = request.WhichOneof("request")
        if verb is None:
            raise InvalidArgument("unknown cluster control request")
        asked, cluster = getattr(request, verb), self._cluster
        if verb == "create_cluster":
            self._create(asked)
            return {}
        if cluster is None:
            raise NotFound("cluster not found")
        match verb:
            case "get_masters":
                return {verb: {"masters": _described(cluster.masters)}}
            case "get_tservers":
                return {verb: {"tservers": _described(cluster.tservers)}}
            case "start_cluster":
                cluster.start()
            case "stop_cluster":
                for server in cluster.servers:
                    cluster.kill(server)
            case "destroy_cluster":
                self.close()
            case "start_daemon" if _is_kdc(asked):
                self._running_kdc().start()
            case "stop_daemon" if _is_kdc(asked):
                self._running_kdc().stop()
            case "start_daemon":
                cluster.restart(_daemon(cluster, asked), wait=False)
            case "stop_daemon":
                cluster.kill(_daemon(cluster, asked))
            case "pause_daemon":
                cluster.pause(_daemon(cluster, asked))
            case "resume_daemon":
                cluster.resume(_daemon(cluster, asked))
            case "set_daemon_flag":
                cluster.set_flag(_daemon(cluster, asked), _text(asked.flag), _text(asked.value))
            case "create_jwt":
                if self._issuer is None:
                    raise Unsupported("create_jwt requires a cluster created with mini_oidc_options, and the packages "
                                      "of kudu-storage[security]")
                return {verb: {"jwt": self._issuer.token(_text(asked.account_id), _text(asked.subject),
                                                         is_valid=asked.is_valid_key)}}
            case "get_kdc_env_vars":
                return {verb: {"env_vars": self._running_kdc().environment}}
            case "kinit":
                self._running_kdc().kinit(_text(asked.username))
            case "kdestroy":
                self._running_kdc().kdestroy()
        return {}

    def _create(self, asked: pb.CreateClusterRequestPB) -> None:
        if self._cluster is not None:
            raise InvalidArgument("cluster already created")
        for wanted, service in ((asked.enable_ranger, "Ranger"), (asked.hms_mode, "Hive Metastore")):
            if wanted:
                raise Unsupported(f"this test cluster does not support {service}",
                                  advice="Kudu's own `test mini_cluster`")
        root = _text(asked.cluster_root) or os.environ.get("TEST_TMPDIR") or None
        self.close()        # A rejected request may have left its issuer or its KDC.
        if root is not None:
            os.makedirs(root, exist_ok=True)
            self._services.callback(_remove_if_empty, asked.cluster_root)
        flags, client_options = [], {}
        if asked.enable_kerberos:       # Harnesses send the KDC's options with every cluster.
            service = _text(asked.principal) or "kudu"
            lifetimes = {field.name: _text(value) for field, value in asked.mini_kdc_options.ListFields() if value}
            realm = self._services.enter_context(cluster_realm(root, service, lifetimes))
            self._kdc, flags, client_options = realm.kdc, realm.flags, {"sasl_protocol_name": service}
        master_flags = ["--default_num_replicas=3"]     # as in Kudu, however few tablet servers there are
        if asked.HasField("mini_oidc_options") and not _disables_security(map(_text, asked.extra_master_flags)):
            with contextlib.suppress(ImportError):      # Kudu's harnesses always ask, and few tests want a token.
                self._issuer = self._services.enter_context(contextlib.closing(Issuer()))
                master_flags += self._issuer.flags
        self._cluster = LocalCluster(
            asked.num_tservers if asked.HasField("num_tservers") else 1,
            masters=asked.num_masters if asked.HasField("num_masters") else 1, temp_root=root, engine=self._engine,
            flags=flags, master_flags=[*master_flags, *map(_text, asked.extra_master_flags)],
            tserver_flags=map(_text, asked.extra_tserver_flags), web=True, log_to_stderr=True,
            client_options=client_options)
        self._services.callback(self._cluster.close)

    def _running_kdc(self) -> MiniKdc:
        if self._kdc is None:
            raise NotFound("kdc not found")
        return self._kdc

    def close(self) -> None:
        self._cluster = self._issuer = self._kdc = None
        self._services.close()


def _disables_security(master_flags: Iterable[str]) -> bool:
    with contextlib.suppress(InvalidArgument):      # The master reports an invalid flag when it starts.
        return "disabled" in Flags(_NEEDED_BY_JWTS, arguments_of(master_flags)).given.values()
    return False


def _remove_if_empty(directory: str) -> None:
    with contextlib.suppress(OSError):
        os.rmdir(directory)


def _is_kdc(asked: Any) -> bool:
    return enum_name("kudu.tools.DaemonType", asked.id.type) == "KDC"


def _daemon(cluster: LocalCluster, asked: Any) -> LocalServer:
    kind = enum_name("kudu.tools.DaemonType", asked.id.type).lower()
    if kind not in ("master", "tserver") or not asked.id.HasField("index"):
        raise InvalidArgument("a daemon ID must have the type MASTER or TSERVER, and an index")
    servers, index = cluster.masters if kind == "master" else cluster.tservers, int(asked.id.index)
    if index >= len(servers):
        raise NotFound(f"no {kind} with index {index}")
    return servers[index]


def _described(servers: list[LocalServer]) -> list[dict[str, Any]]:
    return [{"id": {"type": server.kind.upper(), "index": index},
             "bound_rpc_address": {"host": HOST, "port": server.port},
             "bound_http_address": {"host": HOST, "port": server.web_port}} for index, server in enumerate(servers)]


def _status(error: Exception) -> dict[str, Any]:
    code = error.code if isinstance(error, ClusterError) else next(c for kind, c in _CODES if isinstance(error, kind))
    return {"code": code, "message": str(error).encode(errors="backslashreplace").decode()}


def _text(value: str | bytes) -> str:
    """Protobuf gives bytes for a string that is not UTF-8."""
    if isinstance(value, bytes) or "\0" in value:
        raise InvalidArgument(f"{value!r:.80} must be valid UTF-8 without NUL characters")
    return value


# -- messages ----------------------------------------------------------------------------------------------------------
def _lines(requests: IO[bytes]) -> Iterator[bytes]:
    while line := requests.readline(MESSAGE_BYTES_MAX + 1):
        _check_size(len(line))
        yield line


def _frames(requests: IO[bytes]) -> Iterator[bytes]:
    while len(prefix := requests.read(4)) == 4:
        _check_size(size := int.from_bytes(prefix, "big"))
        if len(data := requests.read(size)) == size:
            yield data


def _check_size(size: int) -> None:
    if size > MESSAGE_BYTES_MAX:
        raise InvalidArgument(f"the request is larger than the limit of {MESSAGE_BYTES_MAX} bytes",
                              advice="check that --serialization matches the format of the requests")


def _parse(data: bytes, is_json: bool) -> pb.ControlShellRequestPB:
    request = pb.ControlShellRequestPB()
    try:
        if is_json:
            json_format.ParseDict(json.loads(data, object_hook=_with_booleans), request)
        else:
            request.ParseFromString(data)
    except Exception as error:      # for odd JSON, protobuf raises anything from TypeError to SystemError
        raise InvalidArgument(f"unable to parse {'JSON' if is_json else 'PB'}: {error!s:.300}") from None
    return request


def _with_booleans(fields: dict[str, Any]) -> dict[str, Any]:
    """C++ reads "true" in quotes as a boolean, and Kudu's Python harness relies on that."""
    return {name: value == "true" if name.startswith(("enable", "is")) and value in ("true", "false") else value
            for name, value in fields.items()}
