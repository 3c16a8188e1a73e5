// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/manifest_command.hpp"

#include <fmt/format.h>

#include <cerrno>
#include <fstream>
#include <memory>
#include <nlohmann/json.hpp>

#include "base/system_error.hpp"
#include "journal/disk/posix_disk.hpp"
#include "replay/stored_manifest.hpp"
#include "tools/cli/output.hpp"

namespace lockstep {
namespace {

struct ManifestOptions {
  const Application* application = nullptr;
  std::string path;
  std::string new_path;
  std::string file;
  bool json = false;
};

/// Returns the manifest (actor and message definitions) stored at `path`. If `path` is empty, returns the manifest of
/// this program.
Result<Manifest> chosen_manifest(const Application* application, const std::string& path) {
  PosixDisk disk;
  if (!path.empty()) return read_manifest(disk, path);
  if (application != nullptr) return application->manifest();
  return fail(ErrorCode::usage,
              "this tool contains no application to describe; name a data directory or a snapshot file, or run your "
              "application's executable");
}

ExitCode show_manifest(const ManifestOptions& options) {
  const auto manifest = chosen_manifest(options.application, options.path);
  if (!manifest) return report(manifest.error());
  const std::string digest = fmt::format("{:016x}", xxh3_64(manifest->encode()));
  if (options.json) {
    print_json_line({{"schema", "lockstep.manifest/1"}, {"digest", digest}, {"properties", manifest->properties()}});
    return ExitCode::equal;
  }
  fmt::print("digest = {}\n", digest);
  for (const auto& [key, value] : manifest->properties()) fmt::print("{} = {}\n", key, value);
  return ExitCode::equal;
}

ExitCode export_manifest(const ManifestOptions& options) {
  const auto manifest = chosen_manifest(options.application, options.path);
  if (!manifest) return report(manifest.error());
  const std::vector<std::byte> bytes = manifest->encode();
  std::ofstream file(options.file, std::ios::binary);
  file.write(reinterpret_cast<const char*>(bytes.data()), std::ssize(bytes));
  file.close();
  return file ? ExitCode::equal : report(system_error("write", options.file, errno));
}

ExitCode diff_manifests(const ManifestOptions& options) {
  const auto before = chosen_manifest(nullptr, options.path);
  if (!before) return report(before.error());
  const auto after = chosen_manifest(options.application, options.new_path);
  if (!after) return report(after.error());
  const std::vector<std::string> changes = compare(*before, *after);
  if (options.json) {
    print_json_line({{"schema", "lockstep.manifest-diff/1"}, {"changes", changes}});
  } else {
    for (const std::string& change : changes) fmt::print("{}\n", change);
    if (changes.empty()) fmt::print("the manifests are equal\n");
  }
  return changes.empty() ? ExitCode::equal : ExitCode::incompatible;
}

}  // namespace

void add_manifest(cli::Command parent, const Application* application) {
  auto options = std::make_shared<ManifestOptions>();
  options->application = application;
  cli::Command group = parent.add("manifest", "Show or compare actor types, state layouts and messages");
  cli::Command show = group.add("show", "Print a manifest", [options] { return show_manifest(*options); });
  show.text("PATH", &options->path, "Data directory, snapshot or exported manifest (default: this program)");
  show.json_flag(&options->json);
  cli::Command save =
      group.add("export", "Save a manifest for `upgrade --check`", [options] { return export_manifest(*options); });
  save.text("FILE", &options->file, "File to write").required();
  save.text("--from", &options->path, "Data directory or snapshot (default: this program)");
  cli::Command diff = group.add("diff", "List the changes between two manifests; exit with 4 if there are any",
                                [options] { return diff_manifests(*options); });
  diff.text("OLD", &options->path, "Data directory, snapshot or exported manifest").required();
  diff.text("NEW", &options->new_path, "Data directory, snapshot or exported manifest (default: this program)");
  diff.json_flag(&options->json);
}

}  // namespace lockstep
