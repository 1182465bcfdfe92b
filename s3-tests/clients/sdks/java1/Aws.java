// The AWS SDK for Java 1.7, which Hadoop 2.7 ships: it signs with Signature Version 2, and finds
// response headers only in AWS's spelling.
import com.amazonaws.auth.EnvironmentVariableCredentialsProvider;
import com.amazonaws.services.s3.AmazonS3Client;
import com.amazonaws.services.s3.S3ClientOptions;
import com.amazonaws.services.s3.model.*;
import java.io.ByteArrayInputStream;
import java.util.Arrays;
import java.util.List;

public class Aws {
    static void check(boolean holds, String what) {
        if (!holds) throw new AssertionError(what);
    }

    public static void main(String[] arguments) throws Exception {
        String bucket = arguments[0];
        AmazonS3Client s3 = new AmazonS3Client(new EnvironmentVariableCredentialsProvider());
        s3.setEndpoint(System.getenv("AWS_ENDPOINT_URL"));
        s3.setS3ClientOptions(new S3ClientOptions().withPathStyleAccess(true));
        s3.createBucket(bucket);

        byte[] body = "hello".getBytes();
        ObjectMetadata metadata = new ObjectMetadata();
        metadata.setContentLength(body.length);
        metadata.setContentType("text/plain");
        metadata.addUserMetadata("colour", "green");
        String etag = s3.putObject(bucket, "a b", new ByteArrayInputStream(body), metadata).getETag();

        ObjectMetadata head = s3.getObjectMetadata(bucket, "a b");
        check(head.getContentLength() == body.length, "the length");
        check(etag != null && etag.equals(head.getETag()), "the ETag");
        check(head.getLastModified() != null, "the time");
        check("text/plain".equals(head.getContentType()), "the type");
        check("green".equals(head.getUserMetadata().get("colour")), "the metadata");

        String upload = s3.initiateMultipartUpload(new InitiateMultipartUploadRequest(bucket, "parts")).getUploadId();
        PartETag part = s3.uploadPart(new UploadPartRequest().withBucketName(bucket).withKey("parts")
            .withUploadId(upload).withPartNumber(1).withPartSize(body.length)
            .withInputStream(new ByteArrayInputStream(body))).getPartETag();
        s3.completeMultipartUpload(new CompleteMultipartUploadRequest(bucket, "parts", upload, Arrays.asList(part)));
        byte[] range = s3.getObject(new GetObjectRequest(bucket, "parts").withRange(1, 3)).getObjectContent().readAllBytes();
        check("ell".equals(new String(range)), "a range");

        s3.copyObject(bucket, "a b", bucket, "copy");
        List<S3ObjectSummary> listed = s3.listObjects(bucket).getObjectSummaries();
        check(listed.size() == 3, "the listing");
        for (S3ObjectSummary object : listed) s3.deleteObject(bucket, object.getKey());
        s3.deleteBucket(bucket);
    }
}
