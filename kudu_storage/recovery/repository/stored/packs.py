"""Stores the files of a backup's directory in packs, which later backups share, and reads them back.

- A pack never changes. Its digest is of the stored bytes, so it is verified without a key.
- A piece is known by the digest of its plaintext, which only the index has. Packs and the index are encrypted if the
  source is. An unpacked file has its own file key again, and so the very bytes that were verified.
- A pack is shared only if it was just read and found intact, so one corrupt pack does not spoil later backups. At least
  half of it must be needed, which bounds the dead space.
"""
import contextlib
import hashlib
import json
import os
import zlib
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from kudu_storage._native.base import Disk
from kudu_storage.common.limits import MIB
from kudu_storage.errors import BadChecksum, BadFormat, CorruptionError
from kudu_storage.fs.blocks.container import DATA_SUFFIX, METADATA_SUFFIX
from kudu_storage.fs.blocks.directories import DATA
from kudu_storage.fs.blocks.records import fold
from kudu_storage.fs.files.encryption import (
    HEADER_BYTES,
    MAGIC,
    apply_cipher,
    cipher_of,
    content_offset,
    encrypted,
    read_at,
)
from kudu_storage.fs.files.pb_container import read_container
from kudu_storage.fs.files.presence import is_dir
from kudu_storage.fs.files.server_keys import DirectoryKey
from kudu_storage.fs.object_stores.paths import Location
from kudu_storage.recovery.repository.stored.files import PACKS, Repository, read

_PIECE_BYTES: Final = MIB
_PACK_BYTES: Final = 16 * MIB
_Progress = Callable[[int, int], object]     # gets how many are done, and of how many


class Pack(NamedTuple):
    """A stored file. Its name is the id of the backup that wrote it, a dot and a number."""

    name: str
    size_bytes: int
    digest: str


class PackedFile(NamedTuple):
    path: str
    size_bytes: int
    header: str                         # the encryption header in hexadecimal, if it has one
    pieces: list[tuple[int, int, str]]      # each with its offset, size and digest


class _Index(NamedTuple):
    directories: list[str]
    files: list[PackedFile]
    places: dict[str, tuple[str, int]]      # the pack of each digest, and the offset in its plaintext


def read_pack(home: Location, pack: Pack) -> bytes:
    """Return a pack as it is stored. Raises CorruptionError or OSError."""
    path = home / PACKS / pack.name
    if (data := read(path)) is None:
        raise CorruptionError("a file of the backup is missing", path=str(path))
    if _digest(data) != pack.digest:
        raise BadChecksum("a file of the backup is corrupt", path=str(path))
    return data


class PackChecks:
    """Verifies the packs of one name, each once."""

    def __init__(self, home: Location) -> None:
        self._home = home
        self._troubles: dict[Pack, str | None] = {}

    def trouble(self, packs: Sequence[Pack]) -> str | None:
        """Say what is wrong with a backup's packs, or return None. Raises OSError."""
        for pack in set(packs) - self._troubles.keys():
            try:
                read_pack(self._home, pack)
                self._troubles[pack] = None
            except CorruptionError as error:
                self._troubles[pack] = str(error)
        return next(filter(None, map(self._troubles.get, packs)), None)


class Packs:
    """The packs of one name under one server key. In a backup's list of packs, the index is the last."""

    def __init__(self, repository: Repository, home: Location, key: DirectoryKey | None) -> None:
        self._repository, self._home, self._key = repository, home, key

    def store(self, directory: Path, backup_id: str, base: Sequence[Pack], on_bytes: _Progress) -> list[Pack]:
        """Store and verify what the packs of an earlier backup lack, and return all that the directory needs."""
        paths = sorted(directory.rglob("*"))
        index = _Index([str(path.relative_to(directory)) for path in paths if is_dir(path)],
                       [self._describe(path, directory) for path in paths if not is_dir(path)], {})
        sizes = {digest: size for file in index.files for _, size, digest in file.pieces}
        packs, waiting = list(self._share(base, sizes, index)), bytearray()
        done, total = 0, sum(size for digest, size in sizes.items() if digest not in index.places)
        for file in index.files:
            cipher = cipher_of(bytes.fromhex(file.header), file.path, self._key)
            with open(directory / file.path, "rb") as stream:
                for offset, size, digest in file.pieces:
                    if digest not in index.places:
                        index.places[digest] = (name := f"{backup_id}.{len(packs)}"), len(waiting)
                        waiting += read_at(stream.fileno(), cipher, size, offset)
                        done += size
                        if len(waiting) >= _PACK_BYTES or done == total:
                            packs.append(self._write(name, bytes(waiting)))
                            waiting.clear()
                            on_bytes(done, total)
        return [*packs, self._write(f"{backup_id}.{len(packs)}", zlib.compress(json.dumps(index).encode()))]

    def _describe(self, path: Path, directory: Path) -> PackedFile:
        """Each block begins a piece, because its offset differs from one backup to the next."""
        with open(path, "rb") as stream:
            size, start = path.stat().st_size, stream.read(HEADER_BYTES)
            header = start if self._key is not None and start.startswith(MAGIC) else b""
            cipher, extents = cipher_of(header, str(path), self._key), [(len(header), size)]
            if path.parent == directory / DATA and path.name.endswith(DATA_SUFFIX):
                stored = read_container(str(path).removesuffix(DATA_SUFFIX) + METADATA_SUFFIX)
                blocks = fold(stored.records, lambda: size, stored.path).live
                extents = [(block.offset, block.end) for block in blocks.values()]
            ranges = ((at, min(_PIECE_BYTES, end - at)) for first, end in extents
                      for at in range(first, end, _PIECE_BYTES))
            return PackedFile(str(path.relative_to(directory)), size, header.hex(),
                         [(at, count, _digest(read_at(stream.fileno(), cipher, count, at))) for at, count in ranges])

    def _share(self, base: Sequence[Pack], sizes: dict[str, int], index: _Index) -> Iterator[Pack]:
        """Yield the packs that are worth sharing, and enter their pieces into the index."""
        places: defaultdict[str, dict[str, tuple[str, int]]] = defaultdict(dict)
        needed_bytes: Counter[str] = Counter()
        with contextlib.suppress(CorruptionError):
            for digest, place in self._index(base).places.items() if base else ():
                if digest in sizes:
                    places[place[0]][digest] = place
                    needed_bytes[place[0]] += sizes[digest]
        for pack in base:
            if 2 * needed_bytes[pack.name] >= pack.size_bytes:
                with contextlib.suppress(CorruptionError):
                    read_pack(self._home, pack)
                    index.places.update(places[pack.name])
                    yield pack

    def _write(self, name: str, content: bytes) -> Pack:
        data = encrypted(content, self._key)[0]
        pack = Pack(name, len(data), _digest(data))
        self._repository.write(self._home / PACKS / name, data)
        read_pack(self._home, pack)
        return pack

    def unpack(self, packs: Sequence[Pack], directory: Path, on_pack: _Progress) -> None:
        """Write a backup's files into a new directory. Raises CorruptionError or OSError."""
        index = self._index(packs)
        for name in (".", *index.directories):
            (directory / name).mkdir()
        self._extract(packs[:-1], index, {directory / file.path: file for file in index.files}, on_pack)

    def files(self, packs: Sequence[Pack]) -> Iterator[tuple[PackedFile, Callable[[Path], None]]]:
        """Yield a backup's files, each with a function that writes it to a new path. Both raise as unpack()."""
        def extract(file: PackedFile, path: Path) -> None:
            names = {index.places[digest][0] for _, _, digest in file.pieces}
            self._extract([pack for pack in packs if pack.name in names], index, {path: file}, lambda *_: None)

        index = self._index(packs)
        return ((file, partial(extract, file)) for file in index.files)

    def _extract(self, packs: Sequence[Pack], index: _Index, files: dict[Path, PackedFile], on_pack: _Progress) -> None:
        wanted, disk = defaultdict(list), Disk()
        for target_path, file in files.items():
            with open(target_path, "xb") as stream:
                stream.write(bytes.fromhex(file.header))
                stream.truncate(file.size_bytes)
            for piece in file.pieces:
                wanted[index.places[piece[2]][0]].append((file, str(target_path), *piece))
        for number, pack in enumerate(packs, 1):
            content = self._content(pack)
            for file, path, offset, size, digest in wanted[pack.name]:
                first = index.places[digest][1]
                if _digest(data := content[first:first + size]) != digest:
                    raise BadChecksum(f"the backup has other bytes of {file.path} than its index records",
                                      path=str(self._home / PACKS / pack.name))
                cipher = cipher_of(bytes.fromhex(file.header), path, self._key)
                with open(path, "r+b", buffering=0) as target:
                    disk.write(target.fileno(), apply_cipher(cipher, data, offset), offset, path)
            on_pack(number, len(packs))

    def _content(self, pack: Pack) -> bytes:
        data, offset = read_pack(self._home, pack), content_offset(self._key)
        return apply_cipher(cipher_of(data[:offset], pack.name, self._key), data[offset:], offset)

    def _index(self, packs: Sequence[Pack]) -> _Index:
        content, path = self._content(packs[-1]), str(self._home / PACKS / packs[-1].name)
        try:
            directories, files, places = json.loads(zlib.decompress(content))
            index = _Index(directories, [PackedFile(*file) for file in files], places)
        except (zlib.error, ValueError, TypeError):
            raise BadFormat("the index of the backup cannot be decrypted or parsed", path=path) from None
        for name in (*index.directories, *(file.path for file in index.files)):
            if os.path.isabs(name) or ".." in Path(name).parts:
                raise BadFormat(f"the index names {name!r}, which is outside the backup", path=path)
        return index


def _digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()
