// Writes src/admin-api.d.ts, the types of the admin API's requests and responses, from its OpenAPI
// document. The file is not committed, so it cannot be out of date.

import { readFileSync, writeFileSync } from "node:fs";
import { compile } from "json-schema-to-typescript";

function adapt(_key, schema) {
  // A description beside a reference would make the library copy the type under another name.
  if (schema?.$ref) return { $ref: schema.$ref };
  // The library knows only the older notation of tuples.
  return schema?.prefixItems ? { ...schema, items: schema.prefixItems } : schema;
}

const { paths, components } = JSON.parse(readFileSync("../../api/openapi.json", "utf8"), adapt);

const properties = { ...components.schemas };
for (const { operationId, requestBody } of Object.values(paths).flatMap(Object.values)) {
  if (requestBody) properties[operationId] = requestBody.content["application/json"].schema;
}
for (const [name, schema] of Object.entries(properties)) schema.title = name;

const all = { type: "object", properties, components };
writeFileSync("src/admin-api.d.ts", await compile(all, "Schemas", { additionalProperties: false }));
