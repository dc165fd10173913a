"""When and how to warn that a certificate expires, for servers, their pages and the doctor. Pure."""
import time
from typing import Final

WARNING_S: Final = 30 * 86_400       # the alert KuduCertificateExpiring has the same value


def expiry_warning(name: str, expires_at: int, now: float) -> str | None:
    """Return a clause that begins with the certificate's name, or None if it is too early. Times are Unix times."""
    left_s = expires_at - now
    if left_s > WARNING_S:
        return None
    date = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(max(expires_at, 0)))
    if left_s <= 0:
        return f"{name} expired at {date}"
    count, unit = next((int(left_s // size_s), unit) for size_s, unit in
                       ((86_400, "days"), (3600, "hours"), (60, "minutes"), (1, "seconds"))
                       if left_s >= 2 * size_s or size_s == 1)
    return f"{name} expires at {date}, in {count} {unit}"
