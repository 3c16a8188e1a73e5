// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>

#include <cerrno>
#include <fstream>
#include <memory>
#include <nlohmann/json.hpp>

#include "base/error.hpp"
#include "journal/disk/posix_disk.hpp"
#include "protocols/http/openapi.hpp"
#include "replay/core/stored_manifest.hpp"
#include "tools/cli/commands.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/progress.hpp"

namespace lockstep {
namespace {

struct ManifestOptions {
  const Application* application = nullptr;
  std::string path;
  std::string old_path;
  std::string out_file;
  bool prints_openapi = false;
  bool json = false;
};

/// Returns the manifest (actor and message definitions) stored at `path`. If `path` is empty, returns the manifest of
/// this program.
Result<Manifest> chosen_manifest(const Application* application, std::string path) {
  PosixDisk disk;
  if (!path.empty()) LOCKSTEP_TRY(fetch_with_progress(path, BackupPart::state_at("")));
  if (!path.empty()) return read_manifest(disk, path);
  if (application != nullptr) return application->manifest();
  return fail(ErrorCode::usage,
              "this tool contains no application to describe; name a data directory or a snapshot file, or run your "
              "application's executable");
}

void print_manifest(const Manifest& manifest, bool json) {
  const std::string digest = fmt::format("{:016x}", xxh3_64(manifest.encode()));
  if (json)
    return print_json_line(
        {{"schema", "lockstep.manifest/1"}, {"digest", digest}, {"properties", manifest.properties()}});
  fmt::print("digest = {}\n", digest);
  for (const auto& [key, value] : manifest.properties()) fmt::print("{} = {}\n", key, value);
}

Result<void> save_manifest(const Manifest& manifest, const std::string& path) {
  const std::vector<std::byte> bytes = manifest.encode();
  std::ofstream file(path, std::ios::binary);
  file.write(reinterpret_cast<const char*>(bytes.data()), std::ssize(bytes));
  file.close();
  if (!file) return system_failure("write", path, errno);
  return {};
}

ExitCode diff_manifests(const Manifest& before, const Manifest& after, bool json) {
  const std::vector<std::string> changes = compare(before, after);
  if (json) {
    print_json_line({{"schema", "lockstep.manifest-diff/1"}, {"changes", changes}});
  } else {
    for (const std::string& change : changes) fmt::print("{}\n", change);
    if (changes.empty()) fmt::print("the manifests are equal\n");
  }
  return changes.empty() ? ExitCode::success : ExitCode::incompatible;
}

Result<ExitCode> print_openapi(const ManifestOptions& options) {
  if (options.application == nullptr) return fail_without_actor_code("manifest --openapi");
  if (!options.path.empty() || !options.old_path.empty() || !options.out_file.empty())
    return fail(ErrorCode::usage, "--openapi prints the document of this program; remove PATH, --diff and --out");
  fmt::print("{}\n", http::openapi_document(*options.application));
  return ExitCode::success;
}

Result<ExitCode> manifest_command(const ManifestOptions& options) {
  if (options.prints_openapi) return print_openapi(options);

  const Manifest manifest = LOCKSTEP_TRY(chosen_manifest(options.application, options.path));
  if (!options.out_file.empty()) LOCKSTEP_TRY(save_manifest(manifest, options.out_file));
  if (!options.old_path.empty()) {
    const Manifest old = LOCKSTEP_TRY(chosen_manifest(nullptr, options.old_path));
    return diff_manifests(old, manifest, options.json);
  }
  if (options.out_file.empty() || options.json) print_manifest(manifest, options.json);
  return ExitCode::success;
}

}  // namespace

void add_manifest(cli::Command parent, const Application* application) {
  auto options = std::make_shared<ManifestOptions>();
  options->application = application;
  cli::Command command = parent.add("manifest", "Show, save or compare actor types, state layouts and messages",
                                    [options] { return conclude(manifest_command(*options)); });
  command.text("PATH,--data", &options->path, "Data directory, snapshot or saved manifest (default: this program)");
  command.text("--diff", &options->old_path,
               "List the changes since this data directory, snapshot or saved manifest; exit with 4 if there are any");
  command.text("-o,--out", &options->out_file, "Save the manifest in this file, for `upgrade --check`");
  command.flag("--openapi", &options->prints_openapi, "Print the OpenAPI document of the HTTP interface instead");
  command.json_flag(&options->json);
}

}  // namespace lockstep
