"""The networks from which a machine and its containers connect."""

import socket
from ipaddress import ip_network

from swarmpy.worker.machine.source_addresses import local_sources


def test_routes_to_containers_are_local_and_those_to_other_hosts_are_not(tmp_path):
    ipv4 = {"eth0": "198.51.100.0/25", "br-lan": "198.51.100.128/25", "docker0": "203.0.113.0/25"}
    ipv4 |= {"sp1a2b3cxyz": "203.0.113.200/32", "br-0123456789ab": "203.0.113.128/26", "spmesh1a2b3c": "0.0.0.0/0"}
    ipv6 = {"eth0": "2001:db8:1::/64", "sp1a2b3cxyz": "2001:db8:2::5/128"}

    def ipv4_row(device, network):
        address, mask = (socket.htonl(int(part)) for part in (network.network_address, network.netmask))
        return f"{device}\t{address:08X}\t0\t1\t0\t0\t0\t{mask:08X}\t0\t0\t0\n"

    def ipv6_row(device, network):
        return f"{network.network_address.packed.hex()} {network.prefixlen:02x} 0 0 0 0 0 0 0 {device}\n"

    rows = (ipv4_row(device, ip_network(cidr)) for device, cidr in ipv4.items())
    (tmp_path / "route").write_text("Iface\tDestination\n" + "".join(rows))
    without_ipv6 = local_sources("127.0.0.2", tmp_path)
    (tmp_path / "ipv6_route").write_text("".join(ipv6_row(device, ip_network(cidr)) for device, cidr in ipv6.items()))
    found = local_sources("192.0.2.1", tmp_path)
    assert found - without_ipv6 == {ip_network("2001:db8:2::5/128"), ip_network("127.0.0.0/8")}
    assert [device for device, cidr in ipv4.items() if ip_network(cidr) in found] == [
        "docker0",
        "sp1a2b3cxyz",
        "br-0123456789ab",
    ]
