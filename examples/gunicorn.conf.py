"""The settings for outbox.py. gunicorn reads this file if it is in the current directory."""
import threading


def post_worker_init(worker: object) -> None:
    """Runs in each worker, after the fork and after gevent's patching. A thread would not survive a fork."""
    import outbox

    threading.Thread(target=outbox.deliver, daemon=True).start()
