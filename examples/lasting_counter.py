"""A service on a disk that does not last: it counts in a table, and goes on wherever its archive ends.

    python lasting_counter.py DIRECTORY ARCHIVE [ARCHIVE_TIMEOUT]

Kill it, delete the directory, and start it again. It has lost no more than the last ARCHIVE_TIMEOUT seconds.
"""
import itertools
import sys
import time

from kudu_storage import Tablet, schema_of

TICKS = schema_of({"number": "int64 key", "time": "double"})


def main(directory: str, archive: str, archive_timeout: str = "5") -> None:
    with Tablet.open(directory, create=TICKS, archive=archive, archive_timeout=float(archive_timeout),
                     restore_if_missing=True) as ticks:
        count = len(ticks.scan().read_all_tuples())
        print(f"found {count} ticks", flush=True)
        for number in itertools.count(count):
            ticks.insert({"number": number, "time": time.time()})
            print(f"stored tick {number}", flush=True)
            time.sleep(0.02)


if __name__ == "__main__":
    main(*sys.argv[1:])
