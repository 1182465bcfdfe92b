// An OpenID Connect provider with one client, which accepts any name and password.
// Arguments: its URL, and the client's registration as JSON.

import Provider from "oidc-provider";

const [url, client] = process.argv.slice(2);
const provider = new Provider(url, {
  clients: [JSON.parse(client)],
  pkce: { required: () => true },
});

// Its pages would load a font from the internet.
provider.use(async (context, next) => {
  await next();
  context.set("content-security-policy", "style-src 'unsafe-inline'");
});
provider.listen(new URL(url).port, "127.0.0.1", () => console.log("listening"));
