// How to use a bucket with programs that people have.

export type ClientTarget = {
  s3_url: string;
  region: string;
  access_key: string;
  /** The secret of a key that was just created. Everywhere else it is three dots. */
  secret_key: string;
  bucket: string;
  /** The examples use only objects whose names begin with this. */
  prefix: string;
  mayList: boolean;
};

type Client = { name: string; text: (target: ClientTarget) => string };

/** The address of S3 without its scheme, for clients that want both apart. */
function host(url: string): string {
  return url.replace(/^https?:\/\//, "").replace(/\/$/, "");
}

function isSecure(url: string): boolean {
  return url.startsWith("https:");
}

export const CLIENTS: Client[] = [
  {
    name: "aws cli",
    text: ({
      access_key,
      secret_key,
      region,
      s3_url,
      bucket,
      prefix,
      mayList,
    }) => `export AWS_ENDPOINT_URL=${s3_url} AWS_REGION=${region}
export AWS_ACCESS_KEY_ID=${access_key}
export AWS_SECRET_ACCESS_KEY=${secret_key}
aws s3 ${mayList ? "ls" : "cp README.md"} s3://${bucket}/${prefix}`,
  },
  {
    name: "rclone",
    text: ({
      access_key,
      secret_key,
      region,
      s3_url,
      bucket,
      prefix,
    }) => `rclone config create ferrozone s3 provider=Other endpoint=${s3_url} region=${region} \\
  access_key_id=${access_key} secret_access_key=${secret_key} no_check_bucket=true
rclone sync ./folder ferrozone:${bucket}/${prefix}folder`,
  },
  {
    name: "restic",
    text: ({
      access_key,
      secret_key,
      region,
      s3_url,
      bucket,
      prefix,
    }) => `export AWS_ACCESS_KEY_ID=${access_key} AWS_SECRET_ACCESS_KEY=${secret_key} AWS_DEFAULT_REGION=${region}
export RESTIC_REPOSITORY=s3:${s3_url}/${bucket}/${prefix}backup RESTIC_PASSWORD=...
restic init
restic backup ./folder`,
  },
  {
    name: "Python (boto3)",
    text: ({ access_key, secret_key, region, s3_url, bucket, prefix }) => `import boto3

s3 = boto3.client(
    "s3", endpoint_url="${s3_url}", region_name="${region}",
    aws_access_key_id="${access_key}", aws_secret_access_key="${secret_key}",
)
s3.upload_file("README.md", "${bucket}", "${prefix}README.md")`,
  },
  {
    name: "Python (minio)",
    text: ({ access_key, secret_key, region, s3_url, bucket, prefix }) => `from minio import Minio

s3 = Minio(
    "${host(s3_url)}", secure=${isSecure(s3_url) ? "True" : "False"}, region="${region}",
    access_key="${access_key}", secret_key="${secret_key}",
)
s3.fput_object("${bucket}", "${prefix}README.md", "README.md")`,
  },
  {
    name: "JavaScript (AWS SDK)",
    text: ({
      access_key,
      secret_key,
      region,
      s3_url,
      bucket,
      prefix,
    }) => `import { PutObjectCommand, S3Client } from "@aws-sdk/client-s3";

const s3 = new S3Client({
  endpoint: "${s3_url}",
  region: "${region}",
  forcePathStyle: true,
  credentials: { accessKeyId: "${access_key}", secretAccessKey: "${secret_key}" },
});
await s3.send(new PutObjectCommand({ Bucket: "${bucket}", Key: "${prefix}hello.txt", Body: "hello" }));`,
  },
  {
    name: "Go (AWS SDK)",
    text: ({ access_key, secret_key, region, s3_url, bucket, prefix }) => `package main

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
		Credentials:  credentials.NewStaticCredentialsProvider("${access_key}", "${secret_key}", ""),
	})
	_, err := client.PutObject(context.Background(), &s3.PutObjectInput{
		Bucket: aws.String("${bucket}"), Key: aws.String("${prefix}hello.txt"), Body: strings.NewReader("hello"),
	})
	if err != nil {
		log.Fatal(err)
	}
}`,
  },
  {
    name: "DuckDB",
    text: ({ access_key, secret_key, region, s3_url, bucket, prefix }) => `CREATE SECRET ferrozone (
    TYPE s3, ENDPOINT '${host(s3_url)}', USE_SSL ${isSecure(s3_url)}, URL_STYLE 'path', REGION '${region}',
    KEY_ID '${access_key}', SECRET '${secret_key}'
);
SELECT * FROM 's3://${bucket}/${prefix}*.parquet' LIMIT 10;`,
  },
  {
    name: "Spark",
    text: ({
      access_key,
      secret_key,
      region,
      s3_url,
      bucket,
      prefix,
    }) => `# hadoop-aws needs the version of the Hadoop in your Spark.
spark-shell --packages org.apache.hadoop:hadoop-aws:3.4.1 \\
  --conf spark.hadoop.fs.s3a.endpoint=${s3_url} \\
  --conf spark.hadoop.fs.s3a.endpoint.region=${region} \\
  --conf spark.hadoop.fs.s3a.path.style.access=true \\
  --conf spark.hadoop.fs.s3a.access.key=${access_key} \\
  --conf spark.hadoop.fs.s3a.secret.key=${secret_key}
# spark.read.parquet("s3a://${bucket}/${prefix}table").show()`,
  },
  {
    name: "Terraform",
    text: ({ access_key, secret_key, region, s3_url, bucket, prefix }) => `provider "aws" {
  region            = "${region}"
  access_key        = "${access_key}"
  secret_key        = "${secret_key}"
  s3_use_path_style = true

  endpoints {
    s3  = "${s3_url}"
    sts = "${s3_url}"
  }
}

resource "aws_s3_object" "hello" {
  bucket  = "${bucket}"
  key     = "${prefix}hello.txt"
  content = "hello"
}`,
  },
];
