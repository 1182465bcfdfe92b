"""Builds a valid request for each operation in botocore's model of a service."""

from harness.clients import fresh_name
from harness.iam import deny, document, s3_arn


def placeholder(shape):
    """Returns the simplest value that has a shape of botocore."""
    if shape.type_name == "structure":
        return {name: placeholder(shape.members[name]) for name in shape.required_members}
    if shape.type_name == "list":
        return [placeholder(shape.member)]
    simple = {"integer": 1, "long": 1, "boolean": True, "timestamp": 0, "map": {}}
    return simple.get(shape.type_name, "placeholder")


def requests_of(client, examples):
    """Returns arguments for each operation of a service. `examples` has the values of required
    parameters by their names, and further arguments by the name of their operation.
    """
    requests, model = {}, client.meta.service_model
    for name in model.operation_names:
        shape = model.operation_model(name).input_shape
        required = placeholder(shape) if shape else {}
        requests[name] = {key: examples.get(key, value) for key, value in required.items()}
        requests[name] |= examples.get(name, {})
    return requests


def s3_requests(root):
    """Makes a bucket with objects and an upload, and returns requests about them."""
    bucket = root.new_bucket(ObjectLockEnabledForBucket=True, ObjectOwnership="ObjectWriter")
    where = {"Bucket": bucket, "Key": "k"}
    root.s3.put_object(Bucket=bucket, Key="old")
    upload = root.s3.create_multipart_upload(**where)["UploadId"]
    part = root.s3.upload_part(**where, UploadId=upload, PartNumber=1, Body=b"part")
    rules = {"Rules": [{"Status": "Enabled", "Prefix": "old/", "Expiration": {"Days": 9}}]}
    encryption = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
    paused = {"Status": "Disabled", "Prefix": "", "Destination": {"Bucket": "arn:aws:s3:::site2"}}
    policy = deny("s3:GetObject", s3_arn(f"{bucket}/hidden"), Principal="*")
    examples = {
        **where,
        "UploadId": upload,
        "CopySource": f"{bucket}/k",
        "CORSConfiguration": {"CORSRules": [{"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}]},
        "Delete": {"Objects": [{"Key": "k"}]},
        "ObjectAttributes": ["ETag"],
        "OwnershipControls": {"Rules": [{"ObjectOwnership": "BucketOwnerPreferred"}]},
        "Policy": document(policy),
        "PublicAccessBlockConfiguration": {"BlockPublicAcls": False},
        "ServerSideEncryptionConfiguration": {"Rules": [encryption]},
        "VersioningConfiguration": {"Status": "Enabled"},
        "WebsiteConfiguration": {"IndexDocument": {"Suffix": "index.html"}},
        "CompleteMultipartUpload": {
            "MultipartUpload": {"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]}
        },
        "CopyObject": {"Key": "copy"},
        "CreateBucket": {"Bucket": fresh_name()},
        "PutBucketAcl": {"ACL": "private"},
        "PutBucketLifecycle": {"LifecycleConfiguration": rules},
        "PutBucketLifecycleConfiguration": {"LifecycleConfiguration": rules},
        "PutBucketReplication": {"ReplicationConfiguration": {"Role": "", "Rules": [paused]}},
        "PutObjectAcl": {"ACL": "private"},
        "PutObjectLegalHold": {"LegalHold": {"Status": "ON"}},
        "PutObjectLockConfiguration": {"ObjectLockConfiguration": {"ObjectLockEnabled": "Enabled"}},
        "PutObjectRetention": {"Retention": {"Mode": "GOVERNANCE", "RetainUntilDate": 2**32}},
        "RenameObject": {"Key": "renamed", "RenameSource": "old"},
        "UploadPart": {"PartNumber": 2},
        "UploadPartCopy": {"PartNumber": 3},
    }
    requests = requests_of(root.s3, examples)
    # botocore signs these for other services than S3.
    del requests["ListDirectoryBuckets"], requests["WriteGetObjectResponse"]
    return requests
