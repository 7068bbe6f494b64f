// Stands in for a member of a version before the previous release: node old_member.js DATA_DIR PORT [PORT_TO_CALL]
// It prints the path of each call. It lacks PreVote, and sends posthousectl to another node. Other calls get an empty
// answer without the header of members.
// With PORT_TO_CALL it also asks that member for a vote, and prints the refusal.
const fs = require('fs');
const http2 = require('http2');

const [dir, port, called] = process.argv.slice(2);
const read = name => fs.readFileSync(`${dir}/${name}`);
const identity = { cert: read('identity.crt'), key: read('identity.key') };
const grpc = { 'content-type': 'application/grpc' };
const EMPTY_MESSAGE = Buffer.alloc(5);
const UNIMPLEMENTED = '12';
const UNAVAILABLE = '14';

const server = http2.createSecureServer(identity);
server.on('stream', (stream, headers) => {
  console.log(headers[':path']);
  stream.on('error', () => {});
  stream.resume();
  if (headers[':path'].endsWith('/PreVote')) {
    stream.respond({ ...grpc, 'grpc-status': UNIMPLEMENTED }, { endStream: true });
    return;
  }
  if (headers[':path'].startsWith('/posthouse.v1.Admin/')) {
    stream.respond({ ...grpc, 'grpc-status': UNAVAILABLE }, { endStream: true });
    return;
  }
  stream.respond(grpc, { waitForTrailers: true });
  stream.on('wantTrailers', () => stream.sendTrailers({ 'grpc-status': '0' }));
  stream.end(EMPTY_MESSAGE);
});
server.listen(port, '127.0.0.1', () => console.log('listening'));

if (called) {
  const options = { ...identity, ca: read('ca.crt'), servername: 'node.posthouse.internal' };
  const client = http2.connect(`https://127.0.0.1:${called}`, options);
  const vote = client.request({ ...grpc, ':method': 'POST', ':path': '/posthouse.v1.Peer/Vote' });
  vote.on('response', headers => console.log(`vote: ${decodeURIComponent(headers['grpc-message'])}`));
  vote.on('error', () => {});
  vote.end(EMPTY_MESSAGE);
}
