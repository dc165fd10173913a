"""The table of all files that this package writes into a store or an archive. Pure.

The copiers, the scrub, the verdict (verdict.py) and the manual's page of files are derived from it. A new file takes
its name from here, and has the encoding SLOTS or RECORD.
"""
import enum
import fnmatch
import os
from typing import Final, NamedTuple

FORMAT_VERSION: Final = 1
"""Raise it when a release stores something that an earlier one would misread. Releases before 0.7.0 record none."""


class Place(enum.Flag):
    LOG = enum.auto()
    ROOT = enum.auto()      # of tablets, of a server or of a Raft replica
    ARCHIVE = enum.auto()


class Encoding(enum.Enum):
    """Only the files that had one of the last four before release 0.7.0 keep it."""

    SLOTS = "slots"         # wal/number_file.py
    RECORD = "record"       # checked_json.py
    KUDU = "Kudu's"
    DATA = "data"           # with a format and checksums of its own
    NONE = "none"           # Only the file's existence or its locks count.
    MANIFEST = "manifest"
    CHECKED_LINES = "checked lines"
    JSON = "JSON"
    TEXT = "text"


class Loss(enum.IntEnum):
    """What it takes to go on without a file, in rising order."""

    NOTHING = 0
    REOPENING = 1       # Opening for writing removes the file, or makes it again.
    OWNER = 2           # The store opens. The file's own module decides what follows.
    REPAIR = 3          # A repair derives it from other files.
    DATA = 4            # A repair takes its data from another copy or from the log, or gives the data up.
    RESTORE = 5


class Carried(enum.Flag):
    """The copies that get a file: a backup, the output of `wal repair --out`, and a restored or rebuilt store."""

    NEVER = 0
    BACKUP = 1
    REPAIR = 2
    RESTORE = 4
    ALWAYS = BACKUP | REPAIR | RESTORE


class FileKind(NamedTuple):
    """`name` is relative to the place, and `*` stands for any text. `meaning` tells a user what the file's loss costs.

    The format file lists the kinds that are `listed`, because a shell's `*` leaves them behind.
    """

    place: Place
    name: str
    encoding: Encoding
    loss: Loss
    carried: Carried
    meaning: str
    is_listed: bool = False

    def path(self, directory: str | os.PathLike[str], part: str = "") -> str:
        """Return the file's path in its place, with `part` for the `*`."""
        return os.path.join(directory, self.name.replace("*", part))


KINDS: Final[list[FileKind]] = []
_TEMPORARY_INFIX: Final = ".kudutmp"
_E, _L, _C = Encoding, Loss, Carried


def _kind(place: Place, name: str, encoding: Encoding, loss: Loss, meaning: str, carried: Carried = _C.NEVER, *,
          is_listed: bool = False) -> FileKind:
    KINDS.append(FileKind(place, name, encoding, loss, carried, meaning, is_listed))
    return KINDS[-1]


def kind_of(place: Place, name: str) -> FileKind | None:
    """Return the first kind that has this name in a place, or None for a file that is not ours."""
    is_temporary = _TEMPORARY_INFIX in name
    return next((kind for kind in KINDS if place in kind.place and is_temporary == (_TEMPORARY_INFIX in kind.name)
                 and fnmatch.fnmatchcase(name, kind.name)), None)


def carried_by(copy: Carried, place: Place) -> list[FileKind]:
    return [kind for kind in KINDS if place in kind.place and copy in kind.carried]


# -- a log -------------------------------------------------------------------------------------------------------------
_LOG = Place.LOG
SEGMENT: Final = _kind(_LOG, "wal-*", _E.KUDU, _L.DATA, "Its entries are lost, unless another copy has them.",
                       _C.ALWAYS)
INDEX: Final = _kind(_LOG, "index.*", _E.KUDU, _L.NOTHING, "Lookups scan their segment.")
LOG_KEY: Final = _kind(_LOG, "kudu-storage.instance", _E.KUDU, _L.RESTORE,
                       "It has the key of an encrypted log, without which no entry can be read.", _C.ALWAYS)
FORMAT: Final = _kind(_LOG, "kudu-storage.format", _E.SLOTS, _L.REOPENING,
                      "The directory's format version is unknown, and so are its hidden files.",
                      _C.BACKUP | _C.RESTORE)
MANIFEST: Final = _kind(_LOG, ".kudutmp.log-manifest", _E.MANIFEST, _L.REOPENING,
                        "A loss of the oldest or newest entries cannot be noticed.", _C.BACKUP | _C.RESTORE,
                        is_listed=True)
LOCK: Final = _kind(_LOG, ".kudu-storage.lock", _E.NONE, _L.NOTHING,
                    "Processes that have the log open must be restarted.")
CONSUMER: Final = _kind(_LOG, ".kudu-storage.consumer.*", _E.SLOTS, _L.REOPENING,
                        "The consumer begins again at the first retained entry.", _C.ALWAYS, is_listed=True)
ANCHORED: Final = _kind(_LOG, ".kudu-storage.anchored", _E.SLOTS, _L.REOPENING,
                        "Log GC at the next opening does not keep what the program had anchored.",
                        _C.BACKUP | _C.REPAIR)
ARCHIVE: Final = _kind(_LOG, ".kudu-storage.archive", _E.RECORD, _L.OWNER,
                       "Log GC keeps all segments until the log is opened with its archive.", _C.REPAIR,
                       is_listed=True)
ARCHIVE_GAP: Final = _kind(_LOG, ".kudu-storage.archive-gap", _E.TEXT, _L.OWNER,
                           "The log no longer reports that its archive lacks a segment.", _C.REPAIR, is_listed=True)
TRUNCATIONS: Final = _kind(_LOG, ".kudu-storage.truncations", _E.RECORD, _L.REOPENING,
                           "A restore may ask which branch to follow at an earlier truncation.")
PENDING_TRUNCATION: Final = _kind(_LOG, ".kudutmp.pending-truncation", _E.RECORD, _L.REOPENING,
                                  "A restore may ask which branch to follow at an interrupted truncation.")
SCRUB: Final = _kind(_LOG, ".kudu-storage.scrub", _E.CHECKED_LINES, _L.NOTHING, "The scrub begins a new pass.")
FORMER_MANIFEST: Final = _kind(_LOG, ".kudutmp.log-manifest.former", _E.MANIFEST, _L.NOTHING,
                               "The incomplete output of `wal repair` cannot be filled later.")
READ_TIMES: Final = _kind(_LOG, ".kudu-storage.read-times", _E.SLOTS, _L.REOPENING,
                          "If the clock has gone back, a write may fall into a snapshot that was already read.",
                          _C.BACKUP | _C.REPAIR)
GENERATION: Final = _kind(_LOG, ".kudu-storage.superblock-generation", _E.SLOTS, _L.REOPENING,
                          "An outdated superblock is noticed only if the log contradicts it.", _C.BACKUP | _C.REPAIR)
LOG_START: Final = _kind(_LOG, ".kudu-storage.log-start", _E.RECORD, _L.OWNER,
                         "After an interrupted log GC, the replica may have to be copied again.",
                         _C.BACKUP | _C.REPAIR)
WRITE_RESULTS: Final = _kind(_LOG, ".kudu-storage.write-results", _E.KUDU, _L.OWNER,
                             "A tablet server may apply a retried write again.", _C.BACKUP | _C.REPAIR)
LOSSES: Final = _kind(_LOG, ".kudu-storage.losses", _E.RECORD, _L.OWNER,
                      "A replica that has lost operations, or a part of its state, may act as if it had not.",
                      _C.BACKUP | _C.REPAIR)
_FORMER_MARKER: Final = "Release 0.6.0 wrote it, and the replica's next start merges it into `.kudu-storage.losses`."
LOST_TAIL: Final = _kind(_LOG, ".kudu-storage.lost-tail", _E.NONE, _L.OWNER, _FORMER_MARKER, _C.BACKUP | _C.REPAIR)
FORMER_END: Final = _kind(_LOG, ".kudu-storage.former-end", _E.SLOTS, _L.OWNER, _FORMER_MARKER, _C.REPAIR)
UNSYNCED: Final = _kind(_LOG, ".kudu-storage.unsynced", _E.NONE, _L.OWNER, _FORMER_MARKER, _C.REPAIR)
DIVERGED: Final = _kind(_LOG, ".kudu-storage.diverged", _E.NONE, _L.OWNER, _FORMER_MARKER)

# -- a plain log and a root have these alike ---------------------------------------------------------------------------
_STORE = Place.LOG | Place.ROOT
BACKUP: Final = _kind(_STORE, ".kudu-storage.backup", _E.JSON, _L.NOTHING,
                      "The directory still opens, but is no longer a backup that the next one replaces.")
RESTORED: Final = _kind(_STORE, ".kudu-storage.restored", _E.RECORD, _L.NOTHING,
                        "Only releases before 0.8.0 have written and read it.")
STANDING: Final = _kind(_STORE, ".kudu-storage.standing", _E.RECORD, _L.OWNER,
                        "The directory archives only if it is at the very end of the name that its path gives it.",
                        _C.REPAIR)
TURN_LOCK: Final = _kind(_STORE, ".kudu-storage.turn", _E.NONE, _L.NOTHING, "The next write makes it again.")
KEY_ROTATION: Final = _kind(_STORE, "kudu-storage.key-rotation", _E.RECORD, _L.OWNER,
                            "A key rotation that has begun to change files cannot be finished, so the directory must "
                            "be restored.")
OWNER_LOCK: Final = _kind(_STORE, ".kudu-storage.owner", _E.NONE, _L.NOTHING,
                          "Processes that share the directory must be restarted.")
OWNER_SOCKET: Final = _kind(_STORE, ".kudu-storage.socket", _E.NONE, _L.NOTHING,
                            "Processes that share the directory must be restarted.")
SET_ASIDE: Final = _kind(_STORE, "set-aside*", _E.DATA, _L.NOTHING, "Nothing reads them any more.")
_kind(_STORE, ".kudu-storage.staging*", _E.DATA, _L.NOTHING, "An interrupted restore into the directory begins again.")

# -- a root ------------------------------------------------------------------------------------------------------------
_ROOT = Place.ROOT
COPY_JOURNAL: Final = _kind(_ROOT, "tablet-meta/*.kudutmp.copy", _E.DATA, _L.NOTHING,
                            "An interrupted tablet copy begins again.")
INSTANCE: Final = _kind(_ROOT, "instance", _E.KUDU, _L.REPAIR,
                        "It has the root's uuid. In an encrypted root it also has the key, which only a restore "
                        "brings back.", _C.BACKUP | _C.RESTORE)
DATA_INSTANCE: Final = _kind(_ROOT, "data/block_manager_instance", _E.KUDU, _L.REPAIR,
                             "It has the uuid of the data directory.", _C.BACKUP | _C.RESTORE)
UNFINISHED_BLOCKS: Final = _kind(_ROOT, "data/kudu-storage.unfinished", _E.CHECKED_LINES, _L.NOTHING,
                                 "The blocks that a crash has left stay until `fs check --repair`.")
BLOCKS: Final = _kind(_ROOT, "data/*", _E.KUDU, _L.DATA,
                      "The rows of a bad page are lost, unless the log or a backup has them.",
                      _C.BACKUP | _C.RESTORE)
_kind(_ROOT, "consensus-meta/*.pre_rewrite.*", _E.KUDU, _L.NOTHING, "It is what an operator has replaced.")
CONSENSUS_METADATA: Final = _kind(_ROOT, "consensus-meta/*", _E.KUDU, _L.REPAIR,
                                  "It has the term, the vote and the peers, which only a sole replica can derive.",
                                  _C.BACKUP | _C.RESTORE)
SUPERBLOCK: Final = _kind(_ROOT, "tablet-meta/*", _E.KUDU, _L.DATA,
                          "The flushed rows are lost, unless the log or a backup has them.",
                          _C.BACKUP | _C.RESTORE)
CLOCK_BOUND: Final = _kind(_ROOT, "clock-bound", _E.SLOTS, _L.OWNER,
                           "If the clock has gone back, a server may write into a snapshot that was already read.")
MOUNT_POINTS: Final = _kind(_ROOT, "mount-points", _E.RECORD, _L.OWNER,
                            "A server takes a data directory whose disk is not mounted for a replaced one.")
DUPLICATE_UUID: Final = _kind(_ROOT, "duplicate-uuid", _E.RECORD, _L.OWNER,
                              "A copy of a server can start again, until the master notices it.")
ADOPTION: Final = _kind(_ROOT, "kudu-storage.adoption", _E.NONE, _L.OWNER,
                        "An interrupted conversion of a tablet into a node cannot be finished.")
LOAD_MARKER: Final = _kind(_ROOT, "*.loading", _E.NONE, _L.OWNER, _FORMER_MARKER)
REPAIR_SIGNAL: Final = _kind(_ROOT, "*.repair", _E.NONE, _L.NOTHING,
                             "An operator creates it to have a Raft replica replace its bad files by the leader's.")
LOG_END: Final = _kind(_ROOT, "log-end", _E.RECORD, _L.NOTHING,
                       "A replica that was set aside stays even once its peers have its rows.")
SNAPSHOT: Final = _kind(_ROOT, "snapshots/*", _E.DATA, _L.OWNER, "A Raft replica gets its state from the leader.")
ADDRESSES: Final = _kind(_ROOT, "addresses/*", _E.RECORD, _L.OWNER,
                         "A Raft replica prefers the addresses that it is started with to those of its config.")
OUTCOMES: Final = _kind(_ROOT, "outcomes/*", _E.RECORD, _L.OWNER,
                        "A Raft replica forgets its earlier outcomes, and whether they differed from its peers'.")
REMOVAL: Final = _kind(_ROOT, "removal/*", _E.RECORD, _L.OWNER,
                       "A Raft replica has to learn from its peers again that it was removed.")
TRAIL: Final = _kind(_ROOT, "trail/*", _E.TEXT, _L.NOTHING, "Operators cannot read the replica's earlier events.")
NODE: Final = _kind(_ROOT, "kudu-storage.node", _E.RECORD, _L.OWNER,
                    "A node needs its `me` and `peers` at its next start, which writes the file again.")
NODE_ARGUMENTS: Final = _kind(_ROOT, "kudu-storage.node-arguments", _E.RECORD, _L.OWNER,
                              "The `node` commands work again once a program has opened the node.")
NODE_LOCK: Final = _kind(_ROOT, ".kudu-storage.node-lock", _E.NONE, _L.NOTHING, "The node restarts its servers.")

# -- an archive --------------------------------------------------------------------------------------------------------
for _name, _encoding, _loss, _meaning in (
        ("kudu-storage.backups/*/records/*", _E.RECORD, _L.DATA, "That backup is lost."),
        ("kudu-storage.backups/*/packs/*", _E.DATA, _L.DATA, "The backups that need the pack are lost."),
        ("kudu-storage.backups/*/claims/*", _E.RECORD, _L.OWNER, "Expiry may make a running backup or restore fail."),
        ("kudu-storage.backups/*/choices/*", _E.RECORD, _L.OWNER, "A restore asks again which branch to follow."),
        ("kudu-storage.backups/*/turns/*", _E.RECORD, _L.OWNER, "Any directory at the name's end may write next."),
        ("kudu-storage.backups/*/timelines/*", _E.NONE, _L.DATA, "A restore lacks a table that no backup has."),
        ("kudu-storage.backups/*/names/*", _E.NONE, _L.OWNER, "The backups under that name are not the service's."),
        ("kudu-storage.backups/*/seat", _E.RECORD, _L.OWNER, "That name no longer stands for the service."),
        ("kudu-storage.backups/*/retired/*", _E.NONE, _L.NOTHING, "Only releases before 0.8.0 have written it."),
        ("*/wal-*", _E.KUDU, _L.DATA, "Earlier backups can be restored only up to this segment."),
        ("*/keys/*", _E.KUDU, _L.OWNER, "The segments with this key need a backup that has it."),
        ("*/latest", _E.TEXT, _L.OWNER, "A loss of the newest archived segments cannot be noticed."),
        ("*/expired", _E.TEXT, _L.OWNER, "Expired segments look lost."),
        ("*/origin", _E.JSON, _L.OWNER, "The timeline's host, path and table are unknown."),
        ("*/owner", _E.RECORD, _L.OWNER, "The branch of the timeline is unknown."),
        ("*/consumers", _E.RECORD, _L.OWNER, "Restored consumers begin at their positions in the backup."),
        ("*/chosen", _E.RECORD, _L.OWNER, "A restore asks again which branch to follow."),
        ("*/deleted", _E.RECORD, _L.OWNER, "A restore brings the deleted tablet back.")):
    _kind(Place.ARCHIVE, _name, _encoding, _loss, _meaning)

# -- everywhere --------------------------------------------------------------------------------------------------------
TEMPORARY: Final = _kind(~Place(0), f"*{_TEMPORARY_INFIX}*", _E.NONE, _L.NOTHING, "It was still being written.")
