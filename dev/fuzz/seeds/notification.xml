<NotificationConfiguration><TopicConfiguration><Id>a</Id><Topic>arn:aws:sns:::hook</Topic>
<Event>s3:ObjectCreated:*</Event><Filter><S3Key><FilterRule><Name>Prefix</Name>
<Value>a+b%3D</Value></FilterRule></S3Key></Filter></TopicConfiguration>
<CloudFunctionConfiguration><CloudFunction>arn:aws:lambda:::function:hook</CloudFunction>
<Event>s3:ObjectRemoved:Delete</Event></CloudFunctionConfiguration>
<QueueConfiguration><Queue>arn:minio:sqs::1:webhook</Queue><Event>s3:ObjectAccessed:*</Event>
<Event>s3:ObjectCreated:PutTagging</Event><Filter><S3Key><FilterRule><Name>suffix</Name>
<Value>*.jpg</Value></FilterRule></S3Key></Filter></QueueConfiguration></NotificationConfiguration>
