"""How the space of disks is attributed to tablet servers."""
from kudu_storage.client.admin.disk_usage import usages_of
from kudu_storage.client.admin.health import Report, Survey, SurveyedServer
from kudu_storage.client.admin.rebalancing.sizes import Usage
from kudu_storage.common.protos import pb


def server(address, size_bytes, free_bytes_by_device):
    return SurveyedServer(address, address, replicas={"t": pb.TabletStatusPB(estimated_on_disk_size=size_bytes)},
                          disks=[pb.DataDiskPB(device=device, capacity_bytes=1000, free_bytes=free, reserved_bytes=10)
                                 for device, free in free_bytes_by_device.items()])


def test_a_shared_disk_is_counted_once_and_a_full_one_does_not_hide_the_others():
    servers = [server("a:1", 100, {1: 500}), server("a:2", 300, {1: 500}), server("a:3", 300, {2: 500}),
               server("b:1", 100, {1: 500, 2: 200, 3: 0}), server("c:1", 900, {1: 0}), server("d:1", 5, {})]
    assert list(usages_of(Report(Survey([])), servers, 10).values()) == [
        Usage(100, 445, 245, 200), Usage(300, 445, 245, 200), Usage(300, 790, 490, 400),
        Usage(100, 780, 680, 500), Usage(900, 890, -10, -100), Usage(5)]
