// SPDX-License-Identifier: Apache-2.0

/// Measures how long a node takes to load a snapshot and replay the later journal, with a cold page cache. Compares
/// that time with two lower bounds: reading the files sequentially with O_DIRECT, and executing the batches from
/// memory. The printed performance goal applies to a 4 GiB journal (--mib 4096).

#include <fmt/format.h>
#include <unistd.h>

#include <algorithm>
#include <filesystem>
#include <functional>
#include <thread>
#include <vector>

#include "base/clock.hpp"
#include "bench/recovery/ledger_data.hpp"
#include "bench/snapshot/ledger.hpp"
#include "bench/support/fatal.hpp"
#include "bench/support/machine.hpp"
#include "bench/support/results.hpp"
#include "bench/support/rounds.hpp"
#include "journal/disk/posix_disk.hpp"
#include "replay/core/replay_start.hpp"
#include "runtime/core/runner.hpp"

namespace lockstep::bench {
namespace {

constexpr double default_mib = 1024;

double seconds_of(const std::function<void()>& work) {
  const std::int64_t started_ns = SystemClock{}.steady_ns();
  work();
  return static_cast<double>(SystemClock{}.steady_ns() - started_ns) / 1e9;
}

void read_direct(const std::string& directory) {
  PosixDisk disk;
  AlignedBuffer piece(std::size_t{4} << 20U);
  for (const std::string& path : files_of(directory)) {
    const FileId file = or_exit(disk.open(path, OpenMode::write_direct));
    std::uint64_t offset = 0;
    while (const std::size_t got = or_exit(disk.read(file, offset, piece.span()))) offset += got;
    disk.close(file);
  }
}

/// An in-memory copy of the journal batches that follow the snapshot.
struct Batches {
  explicit Batches(const std::string& directory) {
    PosixDisk disk;
    auto reader = or_exit(JournalReader::open(
        disk, directory, or_exit(find_replay_start(disk, directory, UINT64_MAX)).position.index + 1));
    while (const auto batch = or_exit(reader.next())) {
      headers.push_back(*batch->header);
      payloads.emplace_back(batch->payload.begin(), batch->payload.end());
    }
  }
  std::vector<BatchHeader> headers;
  std::vector<std::vector<std::byte>> payloads;
};

/// Executes the batches on a dedicated thread, as a restart does. Returns the elapsed seconds.
double execute(const std::string& directory, const Batches& batches) {
  PosixDisk disk;
  auto start = or_exit(find_replay_start(disk, directory, UINT64_MAX));
  auto execution = or_exit(start.execution(LedgerNode::application(), LedgerNode::genesis(),
                                           {.executors = 1, .slabs = 16, .max_batch_bytes = 256U << 10}));
  SystemClock clock;
  Runner runner({.name = "executor", .spin_ns = 20'000}, clock, nullptr, {&execution->agent(0)});
  runner.start();
  BatchPool& pool = execution->pool();
  const double seconds = seconds_of([&] {
    for (std::size_t i = 0; i < batches.headers.size();) {
      const BatchHeader& header = batches.headers[i];
      if (pool.can_open(header.index)) {
        std::memcpy(pool.payload(header.index), batches.payloads[i].data(), batches.payloads[i].size());
        pool.header(header.index) = header;
        pool.publish_sealed(header.index);
        pool.publish_durable(header.index);
        pool.publish_committed(header.index);
        ++i;
      } else {
        std::this_thread::yield();
      }
      while (execution->collector().poll()) {
      }
      runner.notify();
    }
    while (pool.executed_by_all() < pool.sealed()) {
      while (execution->collector().poll()) {
      }
      std::this_thread::yield();
    }
  });
  runner.request_stop();
  runner.join();
  return seconds;
}

int run(const Options& options) {
  const double mib = options.mib == 0 ? default_mib : options.mib;
  const std::string directory = std::filesystem::temp_directory_path() / fmt::format("lockstep-bench-{}", getpid());
  fmt::print("{}", describe_machine());
  make_journal(directory, static_cast<std::uint64_t>(mib * 1048576));
  double total_mib = 0;
  for (const std::string& path : files_of(directory))
    total_mib += static_cast<double>(std::filesystem::file_size(path)) / 1048576;
  const Batches batches(directory);
  std::vector<double> reads;
  std::vector<double> executions;
  std::vector<double> starts;
  const std::int64_t started_ns = SystemClock{}.steady_ns();
  do {
    drop_from_cache(directory);
    reads.push_back(seconds_of([&] { read_direct(directory); }));
    executions.push_back(execute(directory, batches));
    drop_from_cache(directory);
    starts.push_back(seconds_of([&] { start_node(directory); }));
  } while (static_cast<double>(SystemClock{}.steady_ns() - started_ns) / 1e9 < options.seconds);
  std::filesystem::remove_all(directory);
  const double slower = std::max(*median_of(reads), *median_of(executions));
  const double messages = static_cast<double>(batches.headers.back().first_seq - batches.headers.front().first_seq);
  Results results(options.out);
  const auto row = [&](const char* name, const std::vector<double>& values) {
    results.add({"recovery", name}, "seconds", values, Better::lower);
  };
  row("read the files (O_DIRECT)", reads);
  row("execute the batches from memory", executions);
  row("start the node", starts);
  fmt::print("\n{:.0f} MiB of segments and snapshots, {:.1f} million messages after the snapshot, {} rounds\n",
             total_mib, messages / 1e6, starts.size());
  const double ratio = *median_of(starts) / slower;
  fmt::print("goal: startup within 1.5 times the slower of reading and executing; median {:.2f}: {}\n", ratio,
             ratio <= 1.5 ? "met" : "not met");
  return 0;
}

}  // namespace
}  // namespace lockstep::bench

int main(int argc, char** argv) {
  return lockstep::bench::run(lockstep::bench::parse_options(
      argc, argv, "Compares node startup time with the time to read the data directory and to execute its journal.",
      30));
}
