"""Turns the encryption flags of servers and offline tools into a key provider."""
from dataclasses import dataclass, field

from kudu_storage.errors import InvalidArgument
from kudu_storage.fs.files.key_providers import ClusterKey, KeyProvider
from kudu_storage.fs.files.key_text import read_key_file, run_key_command
lazy from kudu_servers.security.kms import KmsProvider
lazy from kudu_storage.rpc.negotiation.keytab import Keytab


@dataclass(frozen=True, slots=True)
class KeyOptions:
    """The values of the flags of these names."""

    encryption_key_file: str
    encryption_key_cmd: str = field(repr=False)
    encryption_key_provider: str
    ranger_kms_url: str
    encryption_cluster_key_name: str

    def provider(self, *, keytab: Keytab | None = None, allow_world_readable: bool = False) -> KeyProvider | None:
        """Return the provider, or None if they name none. It may block. Raises InvalidArgument or MissingKey."""
        uses_kms = self.encryption_key_provider == "ranger-kms"
        urls = [url.strip() for url in self.ranger_kms_url.split(",") if url.strip()]
        if uses_kms != bool(urls):
            raise InvalidArgument("--encryption_key_provider=ranger-kms and --ranger_kms_url require each other")
        if sum(map(bool, (self.encryption_key_file, self.encryption_key_cmd, uses_kms))) > 1:
            raise InvalidArgument("specify only one of --encryption_key_file, --encryption_key_cmd and "
                                  "--encryption_key_provider=ranger-kms")
        if uses_kms:
            return KmsProvider(urls, self.encryption_cluster_key_name, keytab)
        if self.encryption_key_file:
            return ClusterKey(read_key_file(self.encryption_key_file, allow_world_readable=allow_world_readable))
        return ClusterKey(run_key_command(self.encryption_key_cmd)) if self.encryption_key_cmd else None
