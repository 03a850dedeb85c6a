// Exercises the Node.js client `etcd3`. argv[2] is the endpoint.
'use strict';
const { Etcd3 } = require('etcd3');

const say = (...values) => console.log(JSON.stringify(values));
const fails = async (what, promise) => {
  try { say(what, 'no error', await promise); } catch (error) { say(what, error.constructor.name, error.message); }
};

async function main() {
  const client = new Etcd3({ hosts: [`http://${process.argv[2]}`] });
  await client.put('k/1').value('one');
  await client.put('k/2').value(2);
  await client.put('k/3').value(Buffer.from([0, 255]));
  say('get', await client.get('k/1').string(), await client.get('k/2').number(), [...await client.get('k/3').buffer()], await client.get('k/9'));
  say('all', await client.getAll().prefix('k/').limit(2).strings(), await client.getAll().prefix('k/').count());
  say('keys', await client.getAll().prefix('k/').sort('Key', 'Descend').keys());
  say('if', await client.if('k/1', 'Version', '==', 1).then(client.put('k/4').value('x')).else(client.get('k/1')).commit()
    .then((answer) => [answer.succeeded, answer.responses.length]));
  say('delete', (await client.delete().prefix('k/4')).deleted);
  const lease = client.lease(60);
  await lease.put('l/1').value('kept');
  const kept = await client.leaseClient.leaseTimeToLive({ ID: await lease.grant(), keys: true });
  say('lease', kept.grantedTTL, kept.keys.map(String));
  await lease.keepaliveOnce();
  await lease.revoke();
  say('gone', await client.get('l/1'));
  const watcher = await client.watch().prefix('w/').withPreviousKV().create();
  const seen = new Promise((resolve) => {
    const events = [];
    const note = (kind) => (kv, before) => {
      events.push([kind, String(kv.key), String(kv.value), before ? String(before.value) : null, kv.mod_revision]);
      if (events.length === 3) resolve(events);
    };
    watcher.on('put', note('put')).on('delete', note('delete'));
  });
  await client.put('w/1').value('a');
  await client.put('w/1').value('b');
  await client.delete().key('w/1');
  say('events', await seen);
  await watcher.cancel();
  say('lock', await client.lock('mutex').ttl(30).do(() => 'held'));
  const lock = await client.lock('mutex').ttl(30).acquire();
  await fails('the same again', client.lock('mutex').ttl(30).acquire());
  await lock.release();
  const election = client.election('boss', 30);
  const campaign = election.campaign('me');
  await new Promise((resolve, reject) => campaign.on('elected', resolve).on('error', reject));
  say('elected', await election.leader());
  await campaign.resign();
  say('resigned', await election.leader());
  await client.stm().transact(async (tx) => { await tx.put('stm').value(String(await tx.get('k/2').number() + 1)); });
  say('stm', await client.get('stm').string());
  await fails('compact the future', client.kv.compact({ revision: '1000000' }));
  await fails('no such lease', client.put('l/2').value('x').lease('4711').exec());
  say('members', (await client.cluster.memberList({})).members.length);
  await fails('authenticate', client.auth.authenticate({ name: 'nobody', password: 'x' }));
  client.close();
}

main().catch((error) => { console.error(error); process.exit(1); });
