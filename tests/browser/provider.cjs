// oidc-provider with a client for each signature algorithm. It signs in one person without asking, and tells their
// groups only for the scope groups, at the userinfo endpoint. Arguments: port, certificate, key, redirect URI.

const { generateKeyPairSync } = require("node:crypto");
const { readFileSync } = require("node:fs");
const { createServer } = require("node:https");

const [port, cert, key, back] = process.argv.slice(2);
const person = { sub: "ida", preferred_username: "ida", realm_access: { roles: ["CN=Mail,DC=corp"] } };
const signingKey = (type) => generateKeyPairSync(type, { modulusLength: 2048 }).privateKey.export({ format: "jwk" });

import(require.resolve("oidc-provider")).then(({ default: Provider }) => {
  const provider = new Provider(`https://localhost:${port}`, {
    clients: ["PS256", "EdDSA"].map((algorithm) => ({
      client_id: algorithm,
      client_secret: "a secret:+%",
      redirect_uris: [back],
      id_token_signed_response_alg: algorithm,
    })),
    clientAuthMethods: ["client_secret_basic"],
    jwks: { keys: ["rsa", "ed25519"].map(signingKey) },
    claims: { profile: ["preferred_username"], email: ["email"], groups: ["realm_access"] },
    findAccount: () => ({ accountId: person.sub, claims: () => person }),
  });
  const serve = provider.callback();
  createServer({ cert: readFileSync(cert), key: readFileSync(key) }, async (request, response) => {
    if (!request.url.startsWith("/interaction/")) return serve(request, response);
    const { params } = await provider.interactionDetails(request, response);
    const grant = new provider.Grant({ accountId: person.sub, clientId: params.client_id });
    grant.addOIDCScope(params.scope);
    const result = { login: { accountId: person.sub }, consent: { grantId: await grant.save() } };
    return provider.interactionFinished(request, response, result);
  }).listen(port, "127.0.0.1");
});
