"""Reading when certificates expire, and which of a bundle's CAs matter."""
from contextlib import suppress

import pytest
from support.rpc.dated_certificates import dated

from kudu_storage.common.certificate_expiry import expiry_warning
from kudu_storage.errors import BadFrame
from kudu_storage.rpc.negotiation.certificates import issuers_of, validity_of


@pytest.mark.parametrize("expires_at", [946_684_799, 2_524_607_999, 2_524_608_000, 253_402_300_799],
                         ids=["1999", "2049", "2050", "9999"])
def test_both_encodings_of_time_are_read(expires_at):
    made = dated("server", expires_at, dated("ca", 10**9))
    validity = validity_of(made.der)
    assert validity.expires_at == expires_at
    assert made.certificate.issuer.public_bytes() == validity.issuer and b"server" in validity.subject


@pytest.mark.filterwarnings("ignore:Parsed a serial number")
def test_a_corrupt_certificate_is_read_or_refused():
    der = dated("ca", 10**9).der
    for at in range(len(der)):
        with pytest.raises(BadFrame):
            validity_of(der[:at])
        with suppress(BadFrame):
            validity_of(der[:at] + bytes([der[at] ^ 0x81]) + der[at + 1:])


def test_only_the_newest_copy_of_each_issuer_counts():
    root, old_root, other = dated("root", 2 * 10**9), dated("root", 10**9), dated("other", 10**9)
    middle = dated("middle", 2 * 10**9, root)
    bundle = [root.der, other.der, old_root.der, middle.der]
    assert issuers_of([dated("server", 10**9, middle).der], bundle) == [middle.der, root.der]


@pytest.mark.parametrize(("left_s", "end"), [(30 * 86_400, "in 30 days"), (86_400, "in 24 hours"),
                                             (119, "in 119 seconds"), (0, "it expired at 2001-09-09 01:46:40 UTC")])
def test_a_warning_says_how_much_time_is_left(left_s, end):
    assert expiry_warning("it", 10**9, 10**9 - left_s).endswith(end)
    assert expiry_warning("it", 10**9, 10**9 - 30 * 86_400 - 1) is None
