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
#include "bench/support/options.hpp"
#include "bench/support/report.hpp"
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

  [[nodiscard]] double median() const {
    std::vector<double> sorted = values;
    std::ranges::sort(sorted);
    return sorted[sorted.size() / 2];
  }
  [[nodiscard]] double best() const { return std::ranges::max(values); }
};

void add_rows(Table& figures, const std::string& series, const std::string& unit, const std::vector<Row>& rows) {
  for (const Row& row : rows) {
    figures.add_row({series, row.name, "-", unit, fmt::format("{:.4f}", row.median()),
                     fmt::format("{:.4f}", row.best()), fmt::format("{}", row.values.size()), "0"});
  }
}

/// Alternates between recording a new journal and replaying it, so that both run under the same machine conditions.
void measure_replay(double seconds, double journal_mib, const Results& results, Table& figures) {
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
  Table table({"million messages/s", "median", "best", "x live", "n"});
  Plot plot{
      .title = "replay by executors", .x_label = "executors", .y_label = "million messages per second", .lines = {}};
  plot.lines.push_back({.name = "replay", .points = {}});
  plot.lines.push_back({.name = "live", .points = {{1, rows.front().median()}, {4, rows.front().median()}}});
  for (std::size_t i = 0; i < rows.size(); ++i) {
    table.add_row({rows[i].name, fmt::format("{:.3f}", rows[i].median()), fmt::format("{:.3f}", rows[i].best()),
                   fmt::format("{:.2f}", rows[i].median() / rows.front().median()),
                   fmt::format("{}", rows[i].values.size())});
    if (i >= 1 && shapes[i - 1].executors > 0)
      plot.lines.front().points.emplace_back(shapes[i - 1].executors, rows[i].median());
  }
  fmt::print(
      "\nbank deposits and transfers: {:.1f} million messages in {:.0f} MiB of journal, read from the page cache\n{}",
      static_cast<double>(recording.messages) / 1e6, static_cast<double>(recording.bytes) / mib, table.text());
  add_rows(figures, "replay", "million messages/s", rows);
  results.plot("executors", plot);
}

/// Compares one and two executors when the handlers take most of the time.
void measure_slow_handlers(double seconds, Table& figures) {
  const Directory directory("slow");
  const Recording recording = record_bank(directory.path(), 24U << 20U, Handlers::slow);
  const auto messages = static_cast<double>(recording.messages) / 1e6;
  std::vector<Row> rows{{"1 executor"}, {"2 executors"}};
  const double started_s = now_s();
  while (rows[0].values.size() < 3 || now_s() - started_s < seconds) {
    for (std::uint32_t i = 0; i < 2; ++i)
      rows[i].values.push_back(messages / replay_bank(directory.path(), i + 1, recording));
  }
  fmt::print("\n2 us handlers: 2 executors are {:.2f} times as fast as 1 ({:.3f} and {:.3f} million messages/s)\n",
             rows[1].median() / rows[0].median(), rows[1].median(), rows[0].median());
  add_rows(figures, "replay with 2 us handlers", "million messages/s", rows);
}

/// Measures snapshot write and restore rates on the recovery benchmark's data.
void measure_snapshots(double seconds, Table& figures) {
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
  Table table({"256 MiB of state (MiB/s)", "median", "best", "n"});
  for (const Row& row : rows) {
    table.add_row({row.name, fmt::format("{:.0f}", row.median()), fmt::format("{:.0f}", row.best()),
                   fmt::format("{}", row.values.size())});
  }
  fmt::print("\n{}", table.text());
  add_rows(figures, "snapshot", "MiB/s", rows);
}

int run(const Options& options) {
  fmt::print("{}", describe_machine());
  const Results results(options.out, "replay");
  Table figures = figures_table();
  measure_replay(options.seconds * 0.4, options.mib == 0 ? default_mib : options.mib, results, figures);
  measure_slow_handlers(options.seconds * 0.1, figures);
  measure_checkpoints(options.seconds * 0.3, results, figures);
  measure_snapshots(options.seconds * 0.2, figures);
  results.figures(figures);
  return 0;
}

}  // namespace
}  // namespace lockstep::bench

int main(int argc, char** argv) {
  return lockstep::bench::run(lockstep::bench::parse_options(
      argc, argv, "Measures replay throughput, checkpoint cost and snapshot throughput. --mib sets the journal size.",
      60));
}
