// Where the program is.
const PLATFORMS = ["linux-x64", "linux-arm64", "darwin-x64", "darwin-arm64"];

/** @type {typeof import("./types.js").programPath} */
function programPath() {
  const platform = `${process.platform}-${process.arch}`;
  if (!PLATFORMS.includes(platform)) {
    throw new Error(
      `duramen has no program for ${platform}, only for ${PLATFORMS.join(", ")}. On Windows, use WSL.`,
    );
  }
  try {
    return require.resolve(`duramen-${platform}/bin/duramen`);
  } catch (cause) {
    throw new Error(
      `duramen's program for ${platform} is not installed. Put the file duramen-${platform}-VERSION.tgz ` +
        "beside duramen-VERSION.tgz, and install both, without --omit=optional.",
      { cause },
    );
  }
}

module.exports = { programPath };
