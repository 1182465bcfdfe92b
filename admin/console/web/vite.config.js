// Builds the page into ../dist, which is committed and embedded in the server. The names never change, and all addresses are
// relative, so that a proxy can serve the console under any path.
import { defineConfig } from "vite";

export default defineConfig({
  base: "./",
  worker: { rollupOptions: { output: { entryFileNames: "parquet.js" } } },
  build: {
    outDir: "../dist",
    emptyOutDir: true,
    modulePreload: false,
    rollupOptions: { output: { entryFileNames: "app.js", assetFileNames: "app.[ext]" } },
  },
});
