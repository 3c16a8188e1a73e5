// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/snapshot_command.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <chrono>
#include <memory>
#include <nlohmann/json.hpp>
#include <optional>
#include <thread>

#include "base/decimal.hpp"
#include "base/json_text.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/format/directory.hpp"
#include "journal/snapshot/snapshot_restore.hpp"
#include "journal/snapshot/snapshots.hpp"
#include "server/admin/admin_client.hpp"
#include "tools/cli/admin_options.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/progress.hpp"

namespace lockstep {
namespace {

struct SnapshotOptions {
  std::string at;  ///< Data directory or snapshot file.
  bool json = false;
};

struct SnapshotTakeOptions {
  std::string admin;  ///< The node's admin address, as HOST:PORT.
  int timeout_ms = 60'000;
  bool json = false;
};

struct SnapshotRestoreOptions {
  std::string snapshot;  ///< Snapshot file.
  std::string data;      ///< Directory to create.
  std::string journal;   ///< Optional data directory from which to copy the batches after the snapshot.
  bool json = false;
};

constexpr const char* schema = "lockstep.snapshot/1";

/// The result of inspecting one snapshot file.
struct Found {
  std::string path;
  std::optional<SnapshotHeader> header;
  std::optional<Error> error;
};

Found inspect_snapshot(Disk& disk, const std::string& path) {
  auto reader = SnapshotReader::open(disk, path);
  if (!reader) return {path, std::nullopt, reader.error()};
  return {path, reader->header(), std::nullopt};
}

Found verify(Disk& disk, const std::string& path) {
  auto reader = SnapshotReader::open(disk, path);
  if (!reader) return {path, std::nullopt, reader.error()};
  Found found{path, reader->header(), std::nullopt};
  Progress progress("verifying", "bytes", found.header->image_bytes);
  SnapshotVerifier verifier(std::move(*reader));
  for (bool done = false; !done && !found.error; progress.update(verifier.read_bytes())) {
    const auto step = verifier.step();
    if (step) done = *step;
    if (!step) found.error = step.error();
  }
  progress.finish();
  return found;
}

/// Returns the snapshots in a directory, newest first, or `at` itself if it is a snapshot file.
Result<std::vector<std::string>> paths_of(Disk& disk, const std::string& at) {
  if (at.ends_with(".snp")) return std::vector<std::string>{at};
  const auto found = list_snapshots(disk, at);
  if (!found)
    return fail(found.error().code,
                fmt::format("{}; specify a data directory or a snapshot file (*.snp)", found.error().message));
  std::vector<std::string> paths;
  for (const std::uint64_t index : *found) paths.push_back(at + "/" + snapshot_name(index));
  return paths;
}

nlohmann::json json_of(const Found& found) {
  nlohmann::json out{{"file", found.path}};
  if (found.header)
    out.update({{"batch", found.header->index},
                {"seq", found.header->seq},
                {"time_ns", found.header->time_ns},
                {"bytes", found.header->total_bytes},
                {"shards", found.header->shard_count},
                {"arenas", found.header->arena_count},
                {"root", found.header->root.hex()},
                {"effects", found.header->effects.hex()},
                {"chain", found.header->chain.hex()}});
  if (found.error) out["error"] = found.error->message;
  return out;
}

void print(const Found& found, const char* verdict) {
  if (found.error) {
    fmt::print("{}\n", found.error->message);
    return;
  }
  const SnapshotHeader& header = *found.header;
  fmt::print("batch {}  seq {}  root {}  chain {}  {}  {} bytes  {}\n", with_separators(header.index),
             with_separators(header.seq), header.root.short_hex(), header.chain.short_hex(),
             pluralize(header.arena_count, "arena"), with_separators(header.total_bytes), verdict);
}

ExitCode show(const SnapshotOptions& options, Found (*look)(Disk&, const std::string&), const char* verdict) {
  PosixDisk disk;
  const auto paths = paths_of(disk, options.at);
  if (!paths) return report(paths.error());
  if (paths->empty())
    if (auto there = require_journal(disk, options.at); !there) return report(there.error());
  nlohmann::json all{{"schema", schema}, {"at", options.at}, {"snapshots", nlohmann::json::array()}};
  ExitCode code = paths->empty() ? ExitCode::incomplete : ExitCode::equal;
  for (const std::string& path : *paths) {
    const Found found = look(disk, path);
    if (found.error) code = exit_code_of(found.error->code);
    if (!options.json) print(found, verdict);
    all["snapshots"].push_back(json_of(found));
  }
  if (options.json) print_json_line(all);
  if (paths->empty() && !options.json) fmt::print("{}: no snapshots\n", options.at);
  return code;
}

Result<nlohmann::json> parse_page(const Result<std::string>& body, const std::string& at) {
  if (!body) return std::unexpected(body.error());
  auto page = parse_json(*body);
  if (!page.is_object() || page.value("schema", "") != schema)
    return fail(ErrorCode::incomplete, fmt::format("{}: the reply is not from a lockstep node", at));
  return page;
}

/// Requests a snapshot and polls until it completes or the timeout expires.
Result<nlohmann::json> take(const SnapshotTakeOptions& options) {
  const auto at = LOCKSTEP_TRY(parse_admin_address(options.admin));
  const auto deadline = std::chrono::steady_clock::now() + std::chrono::milliseconds(options.timeout_ms);
  auto page = parse_page(admin_post(at, "/snapshot", options.timeout_ms), options.admin);
  if (!page) return page;
  if (!page->contains("requested")) return fail(ErrorCode::unsupported, page->value("failure", ""));
  const auto request_id = page->at("requested").get<std::uint64_t>();
  while (page->value("done", std::uint64_t{0}) < request_id) {
    if (std::chrono::steady_clock::now() > deadline)
      return fail(ErrorCode::incomplete,
                  fmt::format("{}: the snapshot did not finish within {} ms, but the node keeps trying; a large state "
                              "needs a longer --timeout-ms, and a cluster needs a leader and a majority",
                              options.admin, options.timeout_ms));
    std::this_thread::sleep_for(std::chrono::milliseconds(20));
    page = parse_page(admin_get(at, "/snapshot", options.timeout_ms), options.admin);
    if (!page) return page;
  }
  if (const std::string failure = page->value("failure", ""); !failure.empty())
    return fail(ErrorCode::full, fmt::format("{}: the snapshot was abandoned: {}", options.admin, failure));
  return page;
}

ExitCode snapshot_list_command(const SnapshotOptions& options) {
  return show(options, inspect_snapshot, "not verified");
}

ExitCode snapshot_verify_command(const SnapshotOptions& options) {
  return show(options, verify, "ok");
}

/// Requests a snapshot and waits for it.
ExitCode snapshot_take_command(const SnapshotTakeOptions& options) {
  const auto page = take(options);
  if (!page) return report(page.error());
  const std::string data = page->value("data", "");
  const std::string path = data + "/" + snapshot_name(page->value("batch", std::uint64_t{0}));
  if (options.json) {
    print_json_line({{"schema", schema}, {"batch", page->at("batch")}, {"file", path}});
  } else {
    fmt::print("{}\n", path);
  }
  return ExitCode::equal;
}

ExitCode snapshot_restore_command(const SnapshotRestoreOptions& options) {
  PosixDisk disk;
  if (disk.list(options.snapshot))
    return report(
        {ErrorCode::usage, fmt::format("{} is a directory; specify a snapshot file (*.snp)", options.snapshot)});
  SnapshotRestore restore{options.snapshot, options.data, std::nullopt};
  if (!options.journal.empty()) restore.journal = options.journal;
  const auto header = restore_directory(disk, restore);
  if (!header) return report(header.error());
  if (options.json) {
    print_json_line({{"schema", schema},
                     {"data", options.data},
                     {"batch", header->index},
                     {"seq", header->seq},
                     {"root", header->root.hex()},
                     {"chain", header->chain.hex()}});
  } else {
    fmt::print("{}: batch {}, seq {}, root {}, chain {}{}\n", options.data, with_separators(header->index),
               with_separators(header->seq), header->root.short_hex(), header->chain.short_hex(),
               restore.journal ? ", plus the later journal batches" : "");
  }
  return ExitCode::equal;
}

}  // namespace

void add_snapshot(cli::Command parent) {
  cli::Command group = parent.add("snapshot", "Take, list, verify or restore snapshots");
  const auto add_inspect = [&](const char* name, const char* help, ExitCode (*handler)(const SnapshotOptions&)) {
    auto options = std::make_shared<SnapshotOptions>();
    cli::Command command = group.add(name, help, [options, handler] { return handler(*options); });
    command.text("PATH,--data", &options->at, "Data directory or snapshot file (*.snp)").required();
    command.json_flag(&options->json);
  };
  add_inspect("list", "List snapshots, newest first, without verifying them", snapshot_list_command);
  add_inspect("verify", "Verify snapshot contents against their state hashes", snapshot_verify_command);

  auto taken = std::make_shared<SnapshotTakeOptions>();
  cli::Command take = group.add("take", "Take a snapshot at a running node's next checkpoint",
                                [taken] { return snapshot_take_command(*taken); });
  take.text("ADMIN", &taken->admin, "Admin address (HOST:PORT) of the node").required();
  take.integer("--timeout-ms", &taken->timeout_ms, "Time to wait for the snapshot", 1, 86'400'000);
  add_admin_options(take);
  take.json_flag(&taken->json);

  auto restored = std::make_shared<SnapshotRestoreOptions>();
  cli::Command restore = group.add("restore", "Create a data directory from a snapshot",
                                   [restored] { return snapshot_restore_command(*restored); });
  restore.text("FILE", &restored->snapshot, "Snapshot file").required();
  restore.text("--data", &restored->data, "Target directory; must be missing or empty").required();
  restore.text("--journal", &restored->journal, "Copy later batches from this data directory of a stopped node");
  restore.json_flag(&restored->json);
}

}  // namespace lockstep
