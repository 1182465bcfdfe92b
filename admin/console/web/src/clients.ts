// How to use a bucket with programs that people have. The secret is never shown here.

import type { Account } from "./api";

type Client = { name: string; text: (user: Account, bucket: string) => string };

/** The address of S3 without its scheme, for clients that want both apart. */
function host({ s3_url }: Account): string {
  return s3_url.replace(/^https?:\/\//, "").replace(/\/$/, "");
}

function isSecure({ s3_url }: Account): boolean {
  return s3_url.startsWith("https:");
}

export const CLIENTS: Client[] = [
  {
    name: "aws cli",
    text: (
      { access_key, region, s3_url },
      bucket,
    ) => `export AWS_ENDPOINT_URL=${s3_url} AWS_REGION=${region}
export AWS_ACCESS_KEY_ID=${access_key} AWS_SECRET_ACCESS_KEY=...
aws s3 ls s3://${bucket}/`,
  },
  {
    name: "rclone",
    text: (
      { access_key, region, s3_url },
      bucket,
    ) => `rclone config create ferrozone s3 provider=Other endpoint=${s3_url} region=${region} \\
  access_key_id=${access_key} secret_access_key=...
rclone sync ./folder ferrozone:${bucket}/folder`,
  },
  {
    name: "restic",
    text: (
      { access_key, region, s3_url },
      bucket,
    ) => `export AWS_ACCESS_KEY_ID=${access_key} AWS_SECRET_ACCESS_KEY=... AWS_DEFAULT_REGION=${region}
export RESTIC_REPOSITORY=s3:${s3_url}/${bucket}/backup RESTIC_PASSWORD=...
restic init
restic backup ./folder`,
  },
  {
    name: "Python (boto3)",
    text: ({ access_key, region, s3_url }, bucket) => `import boto3

s3 = boto3.client(
    "s3", endpoint_url="${s3_url}", region_name="${region}",
    aws_access_key_id="${access_key}", aws_secret_access_key="...",
)
s3.upload_file("README.md", "${bucket}", "README.md")`,
  },
  {
    name: "Python (minio)",
    text: (user, bucket) => `from minio import Minio

s3 = Minio(
    "${host(user)}", secure=${isSecure(user) ? "True" : "False"}, region="${user.region}",
    access_key="${user.access_key}", secret_key="...",
)
s3.fput_object("${bucket}", "README.md", "README.md")`,
  },
  {
    name: "JavaScript (AWS SDK)",
    text: (
      { access_key, region, s3_url },
      bucket,
    ) => `import { PutObjectCommand, S3Client } from "@aws-sdk/client-s3";

const s3 = new S3Client({
  endpoint: "${s3_url}",
  region: "${region}",
  forcePathStyle: true,
  credentials: { accessKeyId: "${access_key}", secretAccessKey: "..." },
});
await s3.send(new PutObjectCommand({ Bucket: "${bucket}", Key: "hello.txt", Body: "hello" }));`,
  },
  {
    name: "Go (AWS SDK)",
    text: ({ access_key, region, s3_url }, bucket) => `package main

import (
	"context"
	"log"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/s3"
)

func main() {
	client := s3.New(s3.Options{
		BaseEndpoint: aws.String("${s3_url}"),
		Region:       "${region}",
		UsePathStyle: true,
		Credentials:  credentials.NewStaticCredentialsProvider("${access_key}", "...", ""),
	})
	_, err := client.PutObject(context.Background(), &s3.PutObjectInput{
		Bucket: aws.String("${bucket}"), Key: aws.String("hello.txt"), Body: strings.NewReader("hello"),
	})
	if err != nil {
		log.Fatal(err)
	}
}`,
  },
  {
    name: "DuckDB",
    text: (user, bucket) => `CREATE SECRET ferrozone (
    TYPE s3, ENDPOINT '${host(user)}', USE_SSL ${isSecure(user)}, URL_STYLE 'path', REGION '${user.region}',
    KEY_ID '${user.access_key}', SECRET '...'
);
SELECT * FROM 's3://${bucket}/*.parquet' LIMIT 10;`,
  },
  {
    name: "Spark",
    text: (user, bucket) => `# hadoop-aws needs the version of the Hadoop in your Spark.
spark-shell --packages org.apache.hadoop:hadoop-aws:3.4.1 \\
  --conf spark.hadoop.fs.s3a.endpoint=${user.s3_url} \\
  --conf spark.hadoop.fs.s3a.endpoint.region=${user.region} \\
  --conf spark.hadoop.fs.s3a.path.style.access=true \\
  --conf spark.hadoop.fs.s3a.access.key=${user.access_key} \\
  --conf spark.hadoop.fs.s3a.secret.key=...
# spark.read.parquet("s3a://${bucket}/table").show()`,
  },
  {
    name: "Terraform",
    text: ({ access_key, region, s3_url }, bucket) => `provider "aws" {
  region            = "${region}"
  access_key        = "${access_key}"
  secret_key        = "..."
  s3_use_path_style = true

  endpoints {
    s3  = "${s3_url}"
    sts = "${s3_url}"
  }
}

resource "aws_s3_object" "hello" {
  bucket  = "${bucket}"
  key     = "hello.txt"
  content = "hello"
}`,
  },
];
