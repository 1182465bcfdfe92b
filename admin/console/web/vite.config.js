// Builds the page into ../dist, which is committed and embedded in the server. The names never change, and all addresses are
// relative, so that a proxy can serve the console under any path.
import { appendFileSync, readFileSync } from "node:fs";
import { defineConfig } from "vite";

// Vite's list of licences leaves out the libraries that only a web worker uses.
const licensesOfWorkers = {
  name: "licenses-of-workers",
  writeBundle({ dir }) {
    const read = (file) => readFileSync(file, "utf8");
    const list = `${dir}/licenses.md`;
    for (const [name, version] of Object.entries(JSON.parse(read("package.json")).dependencies)) {
      if (!read(list).includes(`## ${name} `)) {
        appendFileSync(list, `\n## ${name} - ${version}\n\n${read(`node_modules/${name}/LICENSE`)}`);
      }
    }
  },
};

export default defineConfig({
  base: "./",
  plugins: [licensesOfWorkers],
  worker: { rollupOptions: { output: { entryFileNames: "parquet.js" } } },
  build: {
    outDir: "../dist",
    emptyOutDir: true,
    modulePreload: false,
    license: { fileName: "licenses.md" },
    rollupOptions: { output: { entryFileNames: "app.js", assetFileNames: "app.[ext]" } },
  },
});
