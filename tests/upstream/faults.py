"""Troubles the servers of a cluster that upstream's tests started, one after the other, while the tests run.

Upstream's `kudu test mini_cluster` starts, kills, pauses and resumes single servers on request. Tables get three
replicas here, so that a majority of every tablet and of the masters stays up while one server is dead or stands still.
"""
import threading
from collections.abc import Callable
from typing import Any

STILL = 3.0  # seconds for which a server is dead or stopped: two elections long
WELL = 2.0   # seconds between two faults, in which the server that came back catches up

FAULTS = (("pause_daemon", "resume_daemon"), ("stop_daemon", "start_daemon"))

Request = dict[str, Any]


class Troublemaker:
    """A thread that pauses and kills the servers of one cluster in turn.

    All clusters of a run share `done`, which grows by each fault: the next cluster goes on where the last one ended.
    """

    def __init__(self, ask: Callable[[Request], Request], done: list[str]) -> None:
        self._ask = ask
        self._done = done
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._run, name="faults")

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        """Let the server that is down come back, and end the thread."""
        self._ended.set()
        self._thread.join()

    def _run(self) -> None:
        servers = [server["id"] for server in (*self._ask({"get_tservers": {}})["getTservers"]["tservers"],
                                               *self._ask({"get_masters": {}})["getMasters"]["masters"])]
        while not self._ended.wait(WELL):
            round_, place = divmod(len(self._done), len(servers))
            server, (down, up) = servers[place], FAULTS[(round_ + place) % 2]
            self._ask({down: {"id": server}})
            self._done.append(f"{down} {server['type']}")
            self._ended.wait(STILL)
            self._ask({up: {"id": server}})


def with_faults(base: type) -> list[str]:
    """Let `base`, upstream's KuduTestBase, start troubled clusters; the list returned grows by each fault."""
    done: list[str] = []
    lock = threading.Lock()
    plain_ask, plain_start, plain_stop = (getattr(base, name).__func__
                                          for name in ("send_and_receive", "start_cluster", "stop_cluster"))

    def send_and_receive(cls: Any, process: Any, request: Request) -> Request:
        create = request.get("create_cluster")
        if create is not None:
            create["extraMasterFlags"] = [flag.replace("--default_num_replicas=1", "--default_num_replicas=3")
                                          for flag in create["extraMasterFlags"]]
        with lock:
            response: Request = plain_ask(cls, process, request)
        return response

    def start_cluster(cls: Any) -> Any:
        started = plain_start(cls)
        cls.troublemaker = Troublemaker(lambda request: cls.send_and_receive(started[0], request), done)
        cls.troublemaker.start()
        return started

    def stop_cluster(cls: Any) -> None:
        cls.troublemaker.stop()
        plain_stop(cls)

    for method in (send_and_receive, start_cluster, stop_cluster):
        setattr(base, method.__name__, classmethod(method))
    return done
