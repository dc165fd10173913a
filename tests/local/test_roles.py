"""Tries each row of support/servers/roles.txt as each role, on a cluster with a policy."""
import base64
import operator
import re
import shlex
import urllib.request

import pytest
from google.protobuf import text_format
from support.commands import run_ours, succeeds
from support.servers.both_engines import wait_for_ksck
from support.servers.roles import POLICY, ROLES, as_user, cluster_with_policy, role_rows, send

from kudu_servers.local.tables import schema_of
from kudu_storage.client import Partitioning
from kudu_storage.errors import RemoteError
from kudu_storage.rpc.proxy import typed_method

pytestmark = pytest.mark.slow
PASSWORD, HIDDEN_COLUMN, HIDDEN_VALUE = "password-of-the-pages", "hidden_column", "hidden-value"
MASTER = "kudu.master.MasterService"
# To SQL and to patterns, a table that is not listed does not exist.
REFUSED = re.compile(r"not.authorized|table (with name )?\S*db\.t\S* does not exist|no table that matches",
                     re.IGNORECASE)


def call(address, user, service, method, text=""):
    typed = typed_method(service, method)
    request = text_format.Parse(text, typed.request_type()).SerializeToString()
    return typed.response_type.FromString(send(address, user, service, method, request))


class Stage:
    """The table db.t, which has its only replica on `tserver` and none on `spare`, and what else rows can name."""

    key = 'name: "id" type: INT64 is_key: true'
    catalog = "0" * 32

    def __init__(self, cluster, client, directories):
        self._cluster, self._client, self._directories = cluster, client, directories
        self.master, self.role, self._first_state = cluster.master_addresses, "admin", None
        self.may_have_changed = False

    def reset(self):
        client = self._client
        if self._first_state and (not self.may_have_changed or self.is_in(self._first_state)):
            return
        for name in client.list_tables() + client.list_soft_deleted_tables():
            client.delete_table(name)
        table = self._create("db.t", {"id": "int64 key", "n": "int64", HIDDEN_COLUMN: "string"})
        client.new_session("sync", 60_000).apply(table.new_insert((1, 1, HIDDEN_VALUE)))
        self.table_id, self.tablet = table.id, table.scan_token_builder().build()[0].tablet().id()
        host = self._cluster.leader(table)
        (spare,) = [server for server in self._cluster.tservers if server is not host]
        self.servers = {"master": self._cluster.masters[0], "tserver": host}
        self.tserver, self.uuid, self.spare, self.spare_uuid = host.address, host.uuid, spare.address, spare.uuid
        wait_for_ksck(self._cluster)
        self._first_state = list(self.state())

    def state(self):
        """Yield the names of all tables, the state of the replica, the tables' definitions, and then their rows."""
        names = self._client.list_tables()
        yield names, self._client.list_soft_deleted_tables()
        replicas = call(self.tserver, "admin", "kudu.tserver.TabletServerService", "ListTablets").status_and_schema
        yield [one.tablet_status.state for one in replicas if one.tablet_status.tablet_id == self.tablet]
        for name in names:
            locations, definition = (call(self.master, "admin", MASTER, method, f'table {{table_name: "{name}"}}')
                                     for method in ("GetTableLocations", "GetTableSchema"))
            definition.ClearField("authz_token")
            yield locations, definition
        yield [self._client.table(name).scanner().read_all_tuples() for name in names]

    def is_in(self, state):
        """Stops at the first difference, since a table that is being changed may not be ready for a scan."""
        return all(map(operator.eq, self.state(), state, strict=False))

    def _create(self, name, columns):
        ranges = Partitioning().set_range_partition_columns(["id"])
        ranges.add_range_partition({"id": 0}, {"id": 100})
        self._client.create_table(name, schema_of(columns), ranges, owner="owner")
        return self._client.table(name)

    @property
    def token(self):
        response = call(self.master, self.role, MASTER, "GetTableSchema", 'table {table_name: "db.t"}')
        return f"authz_token {{{response.authz_token}}}" if response.HasField("authz_token") else ""

    @property
    def soft_deleted_id(self):
        table = self._create("db.deleted", {"id": "int64 key"})
        self._client.soft_delete_table(table.name, 3600)
        return table.id

    @property
    def timed_table(self):
        return self._create("db.events", {"id": "unixtime_micros key"}).name

    @property
    def copied_table(self):
        with as_user("owner"):
            succeeds("table", "copy", self.master, "db.t", self.master, "--dst_table=db.copy")
        return "db.copy"

    @property
    def directory(self):
        return self._directories.mktemp("row")

    @property
    def formatted_directory(self):
        succeeds("fs", "format", path := str(self.directory))
        return path

    @property
    def backup(self):
        succeeds("table", "backup", self.master, "db.t", path := str(self.directory))
        return path

    @property
    def csv_file(self):
        (path := self.directory / "rows.csv").write_text("id,n\n2,2\n")
        return path


@pytest.fixture(scope="module")
def stage(tmp_path_factory):
    policy, password = (tmp_path_factory.mktemp("files") / name for name in ("policy.toml", "password"))
    policy.write_text(POLICY)
    password.touch(0o600)
    password.write_text(f"{PASSWORD}\n")
    with cluster_with_policy(policy, 2, flags={"webserver_admin_password_file": password}, web=True) as cluster, \
            cluster.connect() as client:
        yield Stage(cluster, client, tmp_path_factory)


# Each of these returns whether the role was allowed, and what it was shown. Any other failure fails the test.
def try_command(_, role, text):
    commands, _, expected = text.partition(" => ")
    command, _, undo = commands.partition(" && ")
    with as_user(role):
        done = run_ours(*shlex.split(command))
    shown = done.stdout + done.stderr
    if done.returncode and REFUSED.search(shown):
        return False, shown
    assert expected in done.stderr if expected else done.returncode == 0, f"{role}: {shown}"
    if undo:
        succeeds(*shlex.split(undo))
    return True, shown


def try_rpc(server, role, text):
    """Without a request, an empty one is sent, and it is enough that the handler gets it."""
    name, _, request = text.partition(" ")
    service, method = name.rsplit(".", 1)
    try:
        shown = str(call(server.address, role, service, method, request) if request
                    else send(server.address, role, service, method, b""))
    except RemoteError as error:
        shown = f"error {error}"
    is_refused = bool(REFUSED.search(shown))
    assert is_refused or not request or not re.search(r"^(per_row_)?errors? ", shown, re.MULTILINE), f"{role}: {shown}"
    return not is_refused, shown


def try_page(server, role, path):
    """Only the administrator knows the password, and the role none gives no password at all."""
    credentials = base64.b64encode(f"{role}:{PASSWORD if role == 'admin' else role}".encode()).decode()
    headers = {} if role == "none" else {"Authorization": f"Basic {credentials}"}
    opener = urllib.request.OpenerDirector()
    opener.add_handler(urllib.request.HTTPHandler())
    with opener.open(urllib.request.Request(server.url.rstrip("/") + path, headers=headers), timeout=60) as response:
        assert response.status == 200 or (response.status == 401 and response.headers["WWW-Authenticate"])
        return response.status == 200, str(response.read())


@pytest.mark.parametrize("row", [row for row in role_rows() if row.roles != "local"], ids=str)
def test_only_the_roles_of_a_row_are_allowed_and_the_others_change_nothing(stage, row):
    attempt = try_command if row.place == "command" else try_page if row.text.startswith("/") else try_rpc
    has_arguments = " " in row.text
    for role, letter in zip(ROLES, row.roles, strict=True):
        stage.reset()
        stage.may_have_changed = has_arguments
        stage.role = role
        text = re.sub(r"\$(\w+)", lambda found: str(getattr(stage, found[1])), row.text)
        before = list(stage.state()) if letter == "-" and has_arguments else None
        is_allowed, shown = attempt(stage.servers.get(row.place), role, text)
        assert letter == (role[0] if is_allowed else "-"), f"{role}: {shown}"
        assert before is None or stage.is_in(before)
        hidden = {"none": (HIDDEN_VALUE, HIDDEN_COLUMN, "db.t", stage.tablet), "writer": (HIDDEN_VALUE,)}.get(role, ())
        assert not [word for word in hidden if word in shown and word not in text], f"{role}: {shown}"
