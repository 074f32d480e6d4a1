// An OpenID Connect provider on loopback, from the package oidc-provider. Its development forms accept any password,
// and the login name is the mail address.
import Provider from "oidc-provider";

const [port, redirect] = process.argv.slice(1);
const provider = new Provider(`http://127.0.0.1:${port}`, {
  clients: [{ client_id: "nuthatch", client_secret: "CLIENT-SECRET", redirect_uris: [redirect] }],
  claims: { email: ["email", "email_verified"] },
  findAccount: (_, id) => ({ accountId: id, claims: () => ({ sub: id, email: id, email_verified: true }) }),
});
provider.listen(Number(port), "127.0.0.1");
