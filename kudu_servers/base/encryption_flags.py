"""The flags of encryption at rest, and the key provider that they name."""
import logging
from dataclasses import fields
from typing import Final

from kudu_servers.base.flags import Flag, Flags
from kudu_servers.security.key_options import KeyOptions
from kudu_storage.errors import InvalidArgument
from kudu_storage.fs.files.key_providers import DEFAULT_PROVIDER_WARNING, DefaultProvider, KeyProvider, UnnamedProvider
from kudu_storage.rpc.negotiation import Keytab

_log = logging.getLogger(__name__)

ENCRYPTION_FLAGS: Final = (
    Flag("encrypt_data_at_rest", False,
         "Encrypt the server's files. It cannot be changed after the directories are formatted.", protects=True),
    Flag("encryption_key_file", "", "File with the 256-bit cluster key, in hexadecimal or base64.", protects=True),
    Flag("encryption_key_cmd", "", "Command that prints the cluster key, in place of --encryption_key_file.",
         sensitive=True),
    Flag("encryption_key_provider", "default",
         "Provider of the server key, if there is no key file or command. The default provider protects nothing, so "
         "new directories get it only if this flag names it.",
         choices=("default", "ranger-kms"), protects=True),
    Flag("ranger_kms_url", "", "Comma-separated URLs of the KMS, which are tried in order."),
    Flag("encryption_cluster_key_name", "kudu_cluster_key", "Name of the cluster key in the KMS."),
    Flag("encryption_key_length", 128, "Length in bits of the keys of new files: 128, 192 or 256.", least=128,
         most=256),
)


def key_provider(flags: Flags, keytab: Keytab | None) -> KeyProvider | None:
    """Return the server's key provider, or None without encryption. It blocks. Raises InvalidArgument or MissingKey."""
    sources = [name for name in ("encryption_key_file", "encryption_key_cmd") if name in flags.given]
    if not flags["encrypt_data_at_rest"]:
        for name in (flag.name for flag in ENCRYPTION_FLAGS if flags[flag.name] != flag.default):
            if name in sources:
                raise InvalidArgument(f"--{name} requires --encrypt_data_at_rest")
            _log.warning("--%s has no effect without --encrypt_data_at_rest: the files are not encrypted", name)
        return None
    if flags["encryption_key_length"] not in (128, 192, 256):
        raise InvalidArgument(f"--encryption_key_length must be 128, 192 or 256, not {flags['encryption_key_length']}")
    options = KeyOptions(*(flags[option.name] for option in fields(KeyOptions)))
    provider = options.provider(keytab=keytab, allow_world_readable=flags["allow_world_readable_credentials"])
    if provider is not None:
        return provider
    if sources:     # such as an unset variable of the shell
        raise InvalidArgument(f"--{sources[0]} must not be empty")
    _log.warning("%s", DEFAULT_PROVIDER_WARNING)
    return DefaultProvider() if "encryption_key_provider" in flags.given else UnnamedProvider()
