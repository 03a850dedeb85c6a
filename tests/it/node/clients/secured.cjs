// Writes a key with `etcd3` over mutual TLS, and prints what it reads back.
// Usage: secured.cjs HOST:PORT CERTIFICATE_DIRECTORY KEY
'use strict';
const { readFileSync } = require('node:fs');
const { Etcd3 } = require('etcd3');

async function main() {
  const [endpoint, directory, key] = process.argv.slice(2);
  const read = (name) => readFileSync(`${directory}/${name}`);
  const credentials = { rootCertificate: read('ca.pem'), certChain: read('client.pem'), privateKey: read('client-key.pem') };
  // grpc-js sends the endpoint's host as the TLS server name, and Node.js refuses an IP address there.
  const grpcOptions = { 'grpc.ssl_target_name_override': 'localhost' };
  const client = new Etcd3({ hosts: [`https://${endpoint}`], credentials, grpcOptions });
  await client.put(key).value('written');
  console.log(await client.get(key).string());
  client.close();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
