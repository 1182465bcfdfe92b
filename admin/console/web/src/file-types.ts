// What an object is by its name. Many clients store every object as `binary/octet-stream`.

const MEDIA_TYPES = new Map(
  Object.entries({
    avif: "image/avif",
    bmp: "image/bmp",
    gif: "image/gif",
    ico: "image/x-icon",
    jpeg: "image/jpeg",
    jpg: "image/jpeg",
    png: "image/png",
    svg: "image/svg+xml",
    webp: "image/webp",
    flac: "audio/flac",
    m4a: "audio/mp4",
    mp3: "audio/mpeg",
    ogg: "audio/ogg",
    wav: "audio/wav",
    mov: "video/mp4",
    mp4: "video/mp4",
    webm: "video/webm",
  }),
);

/** Returns the type of a picture, sound or film by the end of its name. */
export function mediaType(name: string): string | undefined {
  return MEDIA_TYPES.get(/\.(\w+)$/.exec(name)?.[1]?.toLowerCase() ?? "");
}
