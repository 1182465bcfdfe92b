// The AWS SDK for JavaScript 2: its upload links list headers as signed that are only in the query.
import assert from "node:assert/strict";
import AWS from "aws-sdk";

const Bucket = process.argv[2];
const s3 = new AWS.S3({ endpoint: process.env.AWS_ENDPOINT_URL, s3ForcePathStyle: true, signatureVersion: "v4" });
const send = (operation, input) => s3[operation]({ Bucket, ...input }).promise();

await send("createBucket");

const settings = { Metadata: { who: "me" }, ACL: "private", ServerSideEncryption: "AES256" };
const link = await s3.getSignedUrlPromise("putObject", { Bucket, Key: "a b", ...settings });
assert.equal((await fetch(link, { method: "PUT", body: "hello" })).status, 200);
const head = await send("headObject", { Key: "a b" });
assert.deepEqual([head.ContentLength, head.Metadata, head.ServerSideEncryption], [5, { who: "me" }, "AES256"]);

const download = await s3.getSignedUrlPromise("getObject", { Bucket, Key: "a b" });
assert.equal(await (await fetch(download)).text(), "hello");

const big = Buffer.alloc(6 << 20, "parts");
await s3.upload({ Bucket, Key: "big", Body: big }).promise();
assert.ok((await send("getObject", { Key: "big" })).Body.equals(big));

const Objects = (await send("listObjectsV2")).Contents.map(({ Key }) => ({ Key }));
assert.deepEqual(Objects, [{ Key: "a b" }, { Key: "big" }]);
await send("deleteObjects", { Delete: { Objects } });
await send("deleteBucket");
