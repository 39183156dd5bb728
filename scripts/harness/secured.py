"""Servers that speak TLS, with certificates made for them, and how clients are told to come by it."""

import os
import subprocess

import server as servers


def make_certificates(directory: str) -> str:
    """A CA, and certificates for nodes and for clients; returns where they are."""
    certs = os.path.join(directory, "certs")
    program = servers.ringfort_binary()
    if servers.is_redis(program):
        raise servers.StartError("certificates are made by ringfort: name one in RINGFORT_BIN")
    subprocess.run([program, "cert", "new", "--dir", certs], check=True, stdout=subprocess.DEVNULL)
    return certs


def server_flags(certs: str, port: int) -> list[str]:
    """For ringfort and for redis-server alike. Clients have to show a certificate."""
    return ["--tls-port", str(port), *file_flags(certs, "server")]


def file_flags(certs: str, whose: str) -> list[str]:
    """For a server that shows this certificate: that of servers, or that of clients."""
    files = (("cert", f"{whose}.crt"), ("key", f"{whose}.key"), ("ca-cert", "ca.crt"))
    return [word for flag, name in files for word in (f"--tls-{flag}-file", os.path.join(certs, name))]


def client_flags(certs: str) -> list[str]:
    """For redis-cli and redis-benchmark."""
    files = (("cacert", "ca.crt"), ("cert", "client.crt"), ("key", "client.key"))
    return ["--tls", *[word for flag, name in files for word in (f"--{flag}", os.path.join(certs, name))]]
