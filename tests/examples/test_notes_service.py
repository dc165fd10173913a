"""examples/notes_service.py under uvicorn, on a tablet and, with one line changed, on a cluster."""
import contextlib
import json
import re
from pathlib import Path
from uuid import UUID

import pytest
from support.web_servers import EXAMPLES, WebServer

from kudu_servers.local import LocalCluster

pytestmark = pytest.mark.real_time
WORKERS = 2
ADDED = {"state": "open", "tags": [], "due": None}


@pytest.mark.parametrize("place", ["tablet", "cluster"])
def test_notes_are_migrated_changed_and_paged(tmp_path: Path, place: str) -> None:
    pytest.importorskip("fastapi")
    source = (EXAMPLES / "notes_service.py").read_text()
    notes = [{"id": str(UUID(int=number)), "text": f"note {number}", "author": {"name": "Ada", "email": None}}
             for number in range(25)]

    def serving(name: str, program: str) -> WebServer:
        (tmp_path / f"{name}.py").write_text(program)
        return WebServer(tmp_path, name, ["uvicorn", f"{name}:app", "--host", "127.0.0.1", "--port", "{port}",
                                          "--workers", str(WORKERS)])

    def send(method: str, path: str, body: object) -> tuple[int, object]:
        return server.request(method, path, json.dumps(body).encode())

    with contextlib.ExitStack() as stack:
        if place == "cluster":
            master = stack.enter_context(LocalCluster(1)).masters[0].address
            source = source.replace('embedded("data/notes")', f'in_cluster("{master}")')
        with serving("first", re.sub(rf"(?m)^    ({'|'.join(ADDED)}): .*\n", "", source)) as server:
            assert server.get("/notes") == {"notes": [], "next": None}
            assert send("PUT", "/notes", []) == (200, [])
            assert send("PUT", "/notes", notes) == (200, notes)
            server.stop(WORKERS)

        with serving("second", source) as server:
            page, last = server.get("/notes?limit=10"), f"/notes/{notes[-1]['id']}"
            changes = {"state": "done", "tags": ["é"], "due": "2030-01-02T03:04:05Z"}
            assert send("PATCH", last, changes) == (200, notes[-1] | changes)
            assert send("PATCH", last, {"author": None}) == (200, notes[-1] | changes | {"author": None})
            paged = page["notes"]
            while page["next"]:
                page = server.get(f"/notes?limit=10&after={page['next']}")
                paged += page["notes"]
            assert paged == [note | ADDED for note in notes]
            assert send("PATCH", f"/notes/{UUID(int=99)}", changes)[0] == 404
            assert server.request("GET", "/notes?after=nonsense")[0] == 400
            server.stop(WORKERS)
    assert (tmp_path / "data").exists() == (place == "tablet")
