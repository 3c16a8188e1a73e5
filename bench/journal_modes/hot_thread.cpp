// SPDX-License-Identifier: Apache-2.0
#include "bench/journal_modes/hot_thread.hpp"

#include <fcntl.h>
#include <fmt/format.h>
#include <unistd.h>

#include <cstring>
#include <filesystem>

#include "base/clock.hpp"
#include "base/descriptor.hpp"
#include "bench/support/cpu.hpp"
#include "bench/support/fatal.hpp"

namespace lockstep::bench {
namespace {

double ms_since(std::int64_t began_ns) {
  return static_cast<double>(SystemClock{}.steady_ns() - began_ns) / 1e6;
}

/// Exits unless the file holds exactly `reports`, minus those in the sorted `dropped_numbers`. Then deletes the file.
void check_file(const std::string& path, std::span<const ExecutionReport> reports,
                std::span<const std::uint64_t> dropped_numbers) {
  const Descriptor file(::open(path.c_str(), O_RDONLY | O_CLOEXEC));
  std::vector<ExecutionReport> found(4096);
  std::size_t next = 0;
  std::size_t bytes = 0;
  while (const ssize_t got = ::read(file.get(), found.data(), found.size() * sizeof(ExecutionReport))) {
    if (got < 0 || static_cast<std::size_t>(got) % sizeof(ExecutionReport) != 0)
      fatal(fmt::format("{} is unreadable or contains a partial report", path));
    bytes += static_cast<std::size_t>(got);
    for (std::size_t i = 0; i < static_cast<std::size_t>(got) / sizeof(ExecutionReport); ++i, ++next) {
      for (; !dropped_numbers.empty() && next < reports.size() && reports[next].number() == dropped_numbers.front();
           ++next)
        dropped_numbers = dropped_numbers.subspan(1);
      if (next >= reports.size() || std::memcmp(&found[i], &reports[next], sizeof(ExecutionReport)) != 0)
        fatal(fmt::format("{}: report {} differs from the appended report", path, next + 1));
    }
  }
  if (next + dropped_numbers.size() != reports.size())
    fatal(fmt::format("log {} ({} bytes) is incomplete: {} records expected, {} missing", path, bytes, reports.size(),
                      reports.size() - next - dropped_numbers.size()));
  std::filesystem::remove(path);
}

}  // namespace

HotRun run_naive_write(const Load& load, const std::string& directory) {
  const std::string path = directory + "/naive";
  const Descriptor file(::open(path.c_str(), O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0644));
  if (!file.is_open()) fatal(fmt::format("cannot create {}", path));
  pin_to_cpu(allowed_cpus().front());
  HotRun run;
  const std::int64_t began_ns = SystemClock{}.steady_ns();
  append_all(load, run.append_ns, [&](const ExecutionReport& report) {
    if (::write(file.get(), &report, sizeof report) != sizeof report) fatal(fmt::format("cannot write {}", path));
  });
  run.drained_ms = ms_since(began_ns);
  check_file(path, load.reports, {});
  return run;
}

HotRun run_record_log(const Load& load, const std::string& directory, RecordLogOptions options) {
  options.path = directory + "/log";
  pin_to_cpu(allowed_cpus().back());  // The writer thread inherits this affinity.
  auto opened = RecordLog::open(options);
  if (!opened) fatal(opened.error().message);
  pin_to_cpu(allowed_cpus().front());
  RecordLog& log = **opened;
  RecordLog::Producer& producer = log.producer(0);
  std::vector<std::uint64_t> dropped_numbers(load.reports.size());
  std::size_t dropped = 0;
  HotRun run;
  const std::int64_t began_ns = SystemClock{}.steady_ns();
  append_all(load, run.append_ns, [&](const ExecutionReport& report) {
    if (producer.append(std::as_bytes(std::span(&report, 1))) != RecordLog::Append::taken)
      dropped_numbers[dropped++] = report.number();
  });
  if (const auto flushed = log.flush(); !flushed) fatal(flushed.error().message);
  run.drained_ms = ms_since(began_ns);
  const RecordLogCounters counters = log.counters();
  run.stalls = counters.stalls;
  run.longest_stall_ns = counters.longest_stall_ns;
  run.dropped = counters.dropped_records;
  if (dropped != counters.dropped_records) fatal("the log and its producer disagree on the number of dropped records");
  check_file(options.path, load.reports, std::span(dropped_numbers).first(dropped));
  return run;
}

}  // namespace lockstep::bench
