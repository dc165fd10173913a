"""Keeps the backups that openings have taken out of the way of those that a user asks for. Raises OSError."""
import contextlib
import secrets
from collections.abc import Iterator, Sequence
from dataclasses import replace

from kudu_storage.archive.expiry import delete_unused_packs
from kudu_storage.archive.stored.claims import claimed
from kudu_storage.archive.stored.files import CHOICES, PACKS, RECORDS, RETIRED, Repository, entries, read
from kudu_storage.archive.stored.records import Record, is_unclaimed, read_records, read_successions
from kudu_storage.fs.files.checked_json import encode_checked
from kudu_storage.fs.object_stores.paths import Location


def vacate(repository: Repository, home: Location, records: Sequence[Record]) -> None:
    """Rename a name's automatic backups to the path of their directory. It can be repeated."""
    name = records[-1].path
    target, moved = repository.home_of(name), [replace(record, name=name) for record in records]
    marks = [*entries(home / CHOICES), *entries(home / RETIRED)]
    packs = {home / PACKS / pack.name for record in records for pack in record.packs}
    repository.create_home(target, records[-1].permissions.for_any_files)
    with claimed(repository, target, secrets.token_hex(8), moved, is_required=True):
        for path in (*marks, *packs):
            if (data := read(path)) is not None:
                repository.write(target / path.parent.name / path.name, data)
        for record in moved:
            repository.write(target / RECORDS / record.id, encode_checked(record.to_json()))
    for path in (*marks, *(home / RECORDS / record.id for record in records), *packs):
        repository.delete(path)


def withdraw(repository: Repository, directory_id: str, named: Location) -> Iterator[str]:
    """Take a copy out of the name that only its opening has given it, now that a backup has given it another.

    A successor stays in its name. This yields a warning if only `restore_if_missing` uses that.
    """
    for home in repository.homes():
        with contextlib.suppress(OSError):      # It is another user's, or backups may not delete.
            records = [] if home == named else read_records(home)[0]
            own = [record for record in records if record.directory_id == directory_id]
            if not own or not all(record.is_automatic for record in own):
                continue
            successions = read_successions(home).values()
            if not any(one.directory_id == directory_id for one in successions):
                for record in own:
                    repository.delete(home / RECORDS / record.id)
                delete_unused_packs(repository, home)
            elif all(record.is_automatic for record in records) and not is_unclaimed(records, successions):
                yield (f"the option restore_if_missing restores this directory as {own[0].name!r}, and needs regular "
                       "backups with that name")
