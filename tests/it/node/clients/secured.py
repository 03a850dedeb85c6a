"""Writes a key with `etcd3` over mutual TLS, and prints what it reads back.

Usage: secured.py HOST:PORT CERTIFICATE_DIRECTORY KEY
"""

import sys

import etcd3

endpoint, directory, key = sys.argv[1:]
host, port = endpoint.split(":")
client = etcd3.client(
    host,
    int(port),
    ca_cert=f"{directory}/ca.pem",
    cert_cert=f"{directory}/client.pem",
    cert_key=f"{directory}/client-key.pem",
    timeout=20,
)
client.put(key, "written")
print(client.get(key)[0].decode())
