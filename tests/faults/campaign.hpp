// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Campaign runs a series of numbered fault-injection cases. Each case depends only on the seed and its number.
/// Campaign parses the command line, shows progress, counts outcomes and prints a command that reproduces each failure.
/// Single-threaded.

#include <cstdint>
#include <map>
#include <optional>
#include <random>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "journal/format/batch.hpp"
#include "journal/testing/memory_disk.hpp"

namespace lockstep::faults {

class Campaign {
 public:
  /// Parses the command line. Exits on --help or an invalid argument. `description` appears in the help text.
  Campaign(const char* description, int argc, char** argv);

  [[nodiscard]] bool is_long() const { return long_; }
  [[nodiscard]] std::uint64_t seed() const { return seed_; }
  [[nodiscard]] std::uint64_t next_case() const { return next_; }
  /// Returns the random generator for case `number`.
  [[nodiscard]] std::mt19937_64 random_of(std::uint64_t number) const { return std::mt19937_64(seed_ + number); }
  /// Sets the total number of cases for the progress display.
  void expect(std::uint64_t cases) { expected_ = cases; }

  /// Runs the next case unless --case or --part excludes it. `run` returns the name of the outcome, or an Error
  /// describing the violated invariant.
  template <class Run>
  void run(Run&& run) {
    const std::uint64_t number = next_++;
    if (only_ ? *only_ != number : number % parts_ != part_) return;
    record_outcome(number, run());
  }

  /// Prints the summary and returns the exit code.
  [[nodiscard]] int finish();

 private:
  void record_outcome(std::uint64_t number, const Result<std::string>& outcome);
  void show_progress(std::uint64_t number);

  std::string program_;
  std::string name_;
  std::uint64_t seed_ = 1;
  bool long_ = false;
  std::optional<std::uint64_t> only_;
  std::uint64_t part_ = 0;  ///< This process runs the cases with number % parts_ == part_.
  std::uint64_t parts_ = 1;
  std::uint64_t next_ = 0;
  std::uint64_t expected_ = 0;
  std::uint64_t failed_ = 0;
  std::map<std::string, std::uint64_t> verdicts_;
  std::int64_t started_ns_;
  std::int64_t shown_ns_ = 0;
  bool on_terminal_;
};

inline const std::string data_directory = "data";

/// Checks the journal's invariants after a fault. Single-threaded.
/// * Successful recovery returns all acknowledged batches unchanged, and no batch that was never appended.
/// * Failed recovery names the corrupt file and changes nothing.
/// * A second recovery gives the same result.
/// * A repair that reports success lets recovery succeed.
/// * A recovered journal accepts and keeps new batches.
struct Expectations {
  std::vector<BatchHeader> history;   ///< All appended batches, in order.
  std::uint64_t acknowledged = 0;     ///< Recovery must reach at least this index.
  std::uint64_t first_index = 1;      ///< The journal must start at or before this index.
  std::uint64_t unknown_batches = 0;  ///< Number of batches the journal may hold beyond those in `history`.
  bool may_reject = false;            ///< If true, recovery is allowed to fail, because corruption was injected.
  bool accept_tail = false;           ///< Lets recovery truncate a corrupt tail that may have been acknowledged.
  bool thorough = true;               ///< If true, also tests appends after recovery, or repair if recovery fails.
};

/// Returns the error for a violated invariant.
[[nodiscard]] std::unexpected<Error> violation(std::string what);

/// Runs journal recovery several times and checks the invariants. Returns an outcome such as "clean", "torn" or
/// "rejected: corrupt, repaired", or an Error describing the violation.
[[nodiscard]] Result<std::string> check_restart(MemoryDisk& disk, const Expectations& expected);

/// Reads the whole journal and compares each batch with `history`. Returns the last index.
[[nodiscard]] Result<std::uint64_t> read_all(MemoryDisk& disk, const Expectations& expected);

}  // namespace lockstep::faults
