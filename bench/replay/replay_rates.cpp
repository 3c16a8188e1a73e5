// SPDX-License-Identifier: Apache-2.0
// Compares journal replay on 1, 2 and 4 executor threads with the live run that recorded the journal. Also measures the
// cost of periodic state hashes (checkpoints) and snapshot throughput.

#include <fmt/format.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <filesystem>
#include <vector>

#include "base/clock.hpp"
#include "bench/recovery/ledger_data.hpp"
#include "bench/replay/checkpoint_cost.hpp"
#include "bench/replay/recorded_bank.hpp"
#include "bench/snapshot/ledger.hpp"
#include "bench/support/fatal.hpp"
#include "bench/support/machine.hpp"
#include "bench/support/options.hpp"
#include "bench/support/results.hpp"
#include "journal/disk/posix_disk.hpp"
#include "replay/core/replay_start.hpp"

namespace lockstep::bench {
namespace {

constexpr double default_mib = 256;
constexpr double mib = 1048576;

double now_s() {
  return static_cast<double>(SystemClock{}.steady_ns()) / 1e9;
}

/// A temporary directory that is removed on destruction.
class Directory {
 public:
  explicit Directory(const char* name)
      : path_(std::filesystem::temp_directory_path() / fmt::format("lockstep-bench-{}-{}", name, getpid())) {}
  ~Directory() { clear(); }
  Directory(const Directory&) = delete;
  Directory& operator=(const Directory&) = delete;

  [[nodiscard]] const std::string& path() const { return path_; }
  void clear() { std::filesystem::remove_all(path_); }

 private:
  std::string path_;
};

/// The samples of one table row.
struct Row {
  std::string name;
  std::vector<double> values = {};
};

void add_rows(Results& results, const std::string& table, const std::string& unit, const std::vector<Row>& rows) {
  for (const Row& row : rows) results.add({table, row.name}, unit, row.values, Better::higher);
}

/// Alternates between recording a new journal and replaying it, so that both run under the same machine conditions.
void measure_replay(double seconds, double journal_mib, Results& results) {
  struct Shape {
    const char* name;
    std::uint32_t executors;
  };
  constexpr std::array shapes{Shape{"replay, single thread", 0}, Shape{"replay, 1 executor", 1},
                              Shape{"replay, 2 executors", 2}, Shape{"replay, 4 executors", 4}};
  std::vector<Row> rows{{"live, 1 executor, journal written"}};
  for (const Shape& shape : shapes) rows.push_back({shape.name});
  Directory directory("replay");
  Recording recording;
  const double started_s = now_s();
  do {
    directory.clear();
    recording = record_bank(directory.path(), static_cast<std::uint64_t>(journal_mib * mib), Handlers::bank);
    const auto messages = static_cast<double>(recording.messages) / 1e6;
    rows.front().values.push_back(messages / recording.seconds);
    for (std::size_t i = 0; i < shapes.size(); ++i)
      rows[i + 1].values.push_back(messages / replay_bank(directory.path(), shapes[i].executors, recording));
  } while (now_s() - started_s < seconds);
  fmt::print(
      "\nbank deposits and transfers: {:.1f} million messages in {:.0f} MiB of journal, read from the page cache\n",
      static_cast<double>(recording.messages) / 1e6, static_cast<double>(recording.bytes) / mib);
  add_rows(results, "replay", "million messages/s", rows);
  for (std::size_t i = 1; i < shapes.size(); ++i) {
    results.add({"replay by executors", "replay", "executors", static_cast<double>(shapes[i].executors)},
                "million messages/s", rows[i + 1].values, Better::higher);
  }
}

/// Compares one and two executors when the handlers take most of the time.
void measure_slow_handlers(double seconds, Results& results) {
  const Directory directory("slow");
  const Recording recording = record_bank(directory.path(), 24U << 20U, Handlers::slow);
  const auto messages = static_cast<double>(recording.messages) / 1e6;
  std::vector<Row> rows{{"1 executor"}, {"2 executors"}};
  const double started_s = now_s();
  while (rows[0].values.size() < 3 || now_s() - started_s < seconds) {
    for (std::uint32_t i = 0; i < 2; ++i)
      rows[i].values.push_back(messages / replay_bank(directory.path(), i + 1, recording));
  }
  add_rows(results, "replay with 2 us handlers", "million messages/s", rows);
}

/// Measures snapshot write and restore rates on the recovery benchmark's data.
void measure_snapshots(double seconds, Results& results) {
  constexpr double journal_mib = 64;
  Directory directory("snapshot");
  std::vector<Row> rows{{"snapshot written and verified"}, {"snapshot read, verified and restored"}};
  const double started_s = now_s();
  do {
    directory.clear();
    const SnapshotWritten written = make_journal(directory.path(), static_cast<std::uint64_t>(journal_mib * mib));
    if (written.bytes == 0) fatal("no snapshot was taken");
    rows[0].values.push_back(static_cast<double>(written.bytes) / mib / written.seconds);
    drop_from_cache(directory.path());
    PosixDisk disk;
    const double before_s = now_s();
    auto start = or_exit(find_replay_start(disk, directory.path(), UINT64_MAX));
    const auto execution = or_exit(start.execution(LedgerNode::application(), LedgerNode::genesis(), {}));
    rows[1].values.push_back(static_cast<double>(written.bytes) / mib / (now_s() - before_s));
  } while (now_s() - started_s < seconds);
  add_rows(results, "256 MiB of state", "MiB/s", rows);
}

int run(const Options& options) {
  fmt::print("{}", describe_machine());
  Results results(options.out);
  measure_replay(options.seconds * 0.4, options.mib == 0 ? default_mib : options.mib, results);
  measure_slow_handlers(options.seconds * 0.1, results);
  measure_checkpoints(options.seconds * 0.3, results);
  measure_snapshots(options.seconds * 0.2, results);
  return 0;
}

}  // namespace
}  // namespace lockstep::bench

int main(int argc, char** argv) {
  return lockstep::bench::run(lockstep::bench::parse_options(
      argc, argv, "Measures replay throughput, checkpoint cost and snapshot throughput. --mib sets the journal size.",
      60));
}
