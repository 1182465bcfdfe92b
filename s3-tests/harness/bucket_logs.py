"""Sets up the access log of a bucket."""

import json


def allow_log_delivery(
    s3, target, resource="log/*", principal="logging.s3.amazonaws.com", condition=None
):
    statement = {
        "Effect": "Allow",
        "Principal": {"Service": principal},
        "Action": "s3:PutObject",
        "Resource": f"arn:aws:s3:::{target}/{resource}",
        "Condition": condition or {},
    }
    s3.put_bucket_policy(
        Bucket=target, Policy=json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    )


def enable_logging(s3, source, target, **more):
    enabled = {"TargetBucket": target, "TargetPrefix": "log/", **more}
    s3.put_bucket_logging(Bucket=source, BucketLoggingStatus={"LoggingEnabled": enabled})
