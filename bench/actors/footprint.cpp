// SPDX-License-Identifier: Apache-2.0
#include "bench/actors/footprint.hpp"

#include <fmt/format.h>
#include <unistd.h>

#include <algorithm>
#include <filesystem>
#include <optional>
#include <string>

#include "base/clock.hpp"
#include "base/text.hpp"
#include "bench/snapshot/ledger.hpp"
#include "bench/support/fatal.hpp"
#include "journal/disk/posix_disk.hpp"
#include "lockstep/array.hpp"
#include "runtime/io/text_files.hpp"
#include "runtime/storage/snapshot_agent.hpp"

namespace lockstep::bench {
namespace {

/// An actor with 64 bytes of state. It stops when an account becomes empty.
struct Wallet {
  static constexpr auto name = "wallet";
  using Accepts = lockstep::Accepts<bank::Deposit>;
  using Schema = bank::DepositBinarySchema;

  Array<std::int64_t, 8> balances = {};

  void on(const bank::Deposit& m, Context& cx) {
    balances[m.account()] += m.amount();
    if (balances[m.account()] == 0) cx.stop();
  }
};
static_assert(sizeof(Wallet) == 64);

/// Runs Wallet actors on the calling thread, including state hashing and snapshots.
class Wallets {
 public:
  Wallets(Disk& disk, const std::string& directory)
      : log_(or_exit(HashLog::open(disk, directory, {}, 0, UINT64_MAX))),
        checkpoints_(node_.execution().collector(), log_, &node_.execution().pool().written()),
        snapshots_(disk, node_.execution(),
                   {.directory = directory, .genesis = encode(node_.genesis()), .shards = node_.genesis().shards}) {}

  /// Adds `amount` to the wallets with keys in [first, end).
  void deposit(std::uint64_t first, std::uint64_t end, std::int64_t amount) {
    for (std::uint64_t key = first; key < end; ++key) {
      while (!node_.send_to(key, 0, amount, key, 0)) poll();
      if (key % batch_requests == 0) poll();
    }
    while (node_.replied() < node_.sent()) poll();
  }

  /// Takes a snapshot and returns its size in bytes. Exits unless the snapshot contains exactly `actors` actors.
  std::uint64_t snapshot(Disk& disk, const std::string& directory, std::uint64_t actors) {
    const std::uint64_t request = snapshots_.request_snapshot();
    while (snapshots_.reply().done < request) poll();
    const SnapshotAgent::Reply reply = snapshots_.reply();
    if (!reply.failure.empty()) fatal(reply.failure);
    const SnapshotHeader header =
        or_exit(SnapshotReader::open(disk, directory + "/" + snapshot_name(reply.last_index))).header();
    const std::uint64_t found = header.arena_count - header.shard_count;  // Each shard has one image for its tables.
    if (found != actors) fatal(fmt::format("the snapshot contains {} actors instead of {}", found, actors));
    return header.total_bytes;
  }

  [[nodiscard]] double longest_poll_ms() const { return static_cast<double>(longest_poll_ns_) / 1e6; }

 private:
  static constexpr std::uint64_t batch_requests = 1024;

  void poll() {
    const Now now{clock_.real_ns(), clock_.steady_ns()};
    Execution& execution = node_.execution();
    node_.sequencer().do_work(now);
    execution.pool().written().publish(execution.pool().sealed());
    execution.pool().committed().publish(execution.pool().sealed());
    execution.agent(0).do_work(now);
    longest_poll_ns_ = std::max(longest_poll_ns_, clock_.steady_ns() - now.steady_ns);
    checkpoints_.do_work(now);
    snapshots_.do_work(now);
    execution.snapshots()->stored.publish(execution.snapshots()->published.read());
    node_.take_replies([](std::uint64_t) {});
  }

  SystemClock clock_;
  DepositNode<Wallet> node_;
  HashLog log_;
  CheckpointAgent checkpoints_;
  SnapshotAgent snapshots_;
  std::int64_t longest_poll_ns_ = 0;
};

/// Returns a size from /proc/self/status, such as VmRSS, in bytes.
double process_bytes(const std::string& field) {
  const std::optional<std::string> kib = io::field_in("/proc/self/status", field);
  if (!kib) fatal(fmt::format("cannot read {} from /proc/self/status", field));
  return std::stod(*kib) * 1024;
}

/// Creates and stops the wallets with keys in [first, end). At most 10,000 exist at a time.
void cycle(Wallets& wallets, std::uint64_t first, std::uint64_t end) {
  constexpr std::uint64_t live = 10'000;
  for (; first < end; first += live) {
    wallets.deposit(first, std::min(end, first + live), 1);
    wallets.deposit(first, std::min(end, first + live), -1);
  }
}

void measure_in(const std::string& directory, std::uint64_t actors, Results& results) {
  constexpr std::uint64_t warm_up_cycles = 100'000;  // Makes fixed buffers resident before memory is measured.
  constexpr double goal_bytes = 512;
  const std::string table =
      fmt::format("{0} create/stop cycles, then {0} actors with 64 bytes of state", with_separators(actors));
  const auto report = [&](const char* figure, double value, const char* unit, std::optional<double> goal = {}) {
    results.add({table, fmt::format("{}, {}", figure, unit)}, "value", {value}, Better::lower);
    if (goal)
      fmt::print("{}: goal at most {} {}: {}\n", figure, *goal, unit, value <= *goal ? "reached" : "NOT reached");
  };
  PosixDisk disk;
  or_exit(HardStateFile::create(disk, directory, {}));
  Wallets wallets(disk, directory);
  cycle(wallets, 0, warm_up_cycles);
  const double resident = process_bytes("VmRSS");
  const double mapped = process_bytes("VmSize");
  const auto count = static_cast<double>(actors);

  cycle(wallets, actors, 2 * actors);
  report("RSS growth over the create/stop cycles", (process_bytes("VmRSS") - resident) / (1 << 20), "MiB", 8);
  wallets.deposit(0, actors, 1);
  report("RSS per actor", (process_bytes("VmRSS") - resident) / count, "bytes", goal_bytes);
  report("address space per actor", (process_bytes("VmSize") - mapped) / count, "bytes");
  report("longest batch of 1,024 requests", wallets.longest_poll_ms(), "ms");
  report("snapshot size per actor", static_cast<double>(wallets.snapshot(disk, directory, actors)) / count, "bytes",
         goal_bytes);
  report("peak RSS per actor, with the snapshot", (process_bytes("VmHWM") - resident) / count, "bytes", goal_bytes);
  wallets.deposit(0, actors, -1);
  report("RSS per actor after all have stopped", (process_bytes("VmRSS") - resident) / count, "bytes");
}

}  // namespace

void measure_footprint(std::uint64_t actors, Results& results) {
  const std::string directory = std::filesystem::temp_directory_path() / fmt::format("lockstep-bench-{}", ::getpid());
  std::filesystem::create_directories(directory);
  measure_in(directory, actors, results);
  std::filesystem::remove_all(directory);
}

}  // namespace lockstep::bench
