"""Tests of the S3 API, with boto3 and with requests that no SDK would send."""
