// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/commands.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <chrono>
#include <memory>
#include <nlohmann/json.hpp>
#include <optional>
#include <thread>

#include "base/json_text.hpp"
#include "base/text.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/format/directory.hpp"
#include "journal/snapshot/snapshot_restore.hpp"
#include "journal/snapshot/snapshots.hpp"
#include "replay/core/snapshot_check.hpp"
#include "server/admin/admin_client.hpp"
#include "tools/cli/output.hpp"

namespace lockstep {
namespace {

struct SnapshotTakeOptions {
  std::string admin;  ///< The node's admin address, as HOST:PORT.
  int timeout_ms = default_timeout_ms(60'000);
  bool saves_objects = false;
  bool json = false;
};

struct SnapshotRestoreOptions {
  std::string snapshot;  ///< Snapshot file.
  std::string data;      ///< Directory to create.
  std::string journal;   ///< Optional data directory from which to copy the batches after the snapshot.
  bool json = false;
};

constexpr const char* schema = "lockstep.snapshot/1";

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
  const std::string path = options.saves_objects ? "/snapshot/saved" : "/snapshot";
  auto page = parse_page(admin_post(at, path, options.timeout_ms), options.admin);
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
  return ExitCode::success;
}

ExitCode snapshot_restore_command(const SnapshotRestoreOptions& options) {
  PosixDisk disk;
  if (disk.list(options.snapshot))
    return report(
        {ErrorCode::usage, fmt::format("{} is a directory; specify a snapshot file (*.snp)", options.snapshot)});
  SnapshotRestore restore{options.snapshot, options.data, std::nullopt};
  if (!options.journal.empty()) restore.journal = options.journal;
  if (const auto checked = check_snapshot_structure(disk, options.snapshot, nullptr); !checked)
    return report(checked.error());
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
  return ExitCode::success;
}

}  // namespace

void add_snapshot(cli::Command parent) {
  cli::Command group = parent.add("snapshot", "Take or restore snapshots");
  auto taken = std::make_shared<SnapshotTakeOptions>();
  cli::Command take = group.add("take", "Take a snapshot at a running node's next checkpoint",
                                [taken] { return snapshot_take_command(*taken); });
  take.text("ADMIN,--admin", &taken->admin, "Admin address (HOST:PORT) of the node").required();
  take.integer("--timeout-ms", &taken->timeout_ms, "Time to wait for the snapshot", 1, 86'400'000);
  take.flag("--save-objects", &taken->saves_objects,
            "Save all hosted objects first, so that the next release can read the snapshot");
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
