// SPDX-License-Identifier: Apache-2.0
#pragma once

/// DiskFaults schedules faults by operation number, so that runs are reproducible. Mutating operations and reads are
/// counted separately. MemoryDisk applies the effects. Single-threaded.

#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

namespace lockstep {

enum class DiskFault {
  error,             ///< The operation fails with an errno. A failed write or sync persists only part of its data.
  short_write,       ///< An asynchronous write stores only half its bytes. Other kinds of operation fail instead.
  power_cut,         ///< This and all later operations fail. See MemoryDisk::after_power_cut().
  lost_write,        ///< The next write reports success but stores nothing.
  misdirected_write  ///< The next write reports success but goes to the wrong sectors.
};
/// Returns the fault's name for messages, such as "lost write".
[[nodiscard]] const char* name_of(DiskFault fault);

class DiskFaults {
 public:
  struct Planned {
    DiskFault fault = DiskFault::error;
    int error = 0;  ///< An errno value.
  };
  enum class Operation { write, other };

  /// Schedules a fault for the nth operation from now (1 is the next).
  void at(std::uint64_t nth, Planned planned);
  /// Makes the nth read from now fail with EIO.
  void at_read(std::uint64_t nth) { read_faults_.insert(reads_ + nth); }
  /// Makes reads that include this byte fail with EIO until clear_unreadable().
  void make_unreadable(const std::string& path, std::uint64_t offset) { unreadable_.insert({path, offset}); }
  void clear_unreadable() { unreadable_.clear(); }

  /// Counts an operation and returns the fault to inject, if any. After a power cut, every operation gets that fault.
  [[nodiscard]] std::optional<Planned> next(Operation operation);
  /// Counts a read. Returns true if an error should be injected into it.
  [[nodiscard]] bool read_fails(const std::string& path, std::uint64_t offset, std::size_t bytes);

  [[nodiscard]] bool dead() const { return dead_; }
  [[nodiscard]] std::uint64_t operations() const { return operations_; }
  [[nodiscard]] std::uint64_t bytes_read() const { return bytes_read_; }
  /// Returns the faults injected so far. A power cut is listed once.
  [[nodiscard]] const std::vector<DiskFault>& injected() const { return injected_; }

 private:
  std::multimap<std::uint64_t, Planned> planned_;
  std::uint64_t operations_ = 0;
  std::vector<DiskFault> injected_;
  bool dead_ = false;
  std::uint64_t reads_ = 0;
  std::uint64_t bytes_read_ = 0;
  std::set<std::uint64_t> read_faults_;
  std::set<std::pair<std::string, std::uint64_t>> unreadable_;
};

}  // namespace lockstep
