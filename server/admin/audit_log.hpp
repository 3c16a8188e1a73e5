// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Logs who has used the admin port. Rejections and repeated reads have bounded rates. Changes and backups can use the
/// reserve of the log's queue, so that no other entry displaces them. Thread-safe.

#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <mutex>
#include <string>
#include <string_view>
#include <utility>

#include "base/clock.hpp"
#include "runtime/authentication/operator_roles.hpp"
#include "server/admin/http.hpp"

namespace lockstep {

/// Returns how many requests with a token the admin servers of this process have rejected.
[[nodiscard]] std::uint64_t rejected_admin_tokens();

class AuditLog {
 public:
  static constexpr std::int64_t period_ns = 60'000'000'000;
  static constexpr std::uint64_t rejections_per_period = 60;

  enum class Entry : std::uint8_t { rejection, read, reserved };
  using Writer = std::function<void(Entry, const std::string&)>;
  static void write_to_log(Entry entry, const std::string& text);

  explicit AuditLog(Clock& clock, Writer write = write_to_log) : clock_(clock), write_(std::move(write)) {}
  ~AuditLog();

  /// Returns false if an entry could not hold all of the request's parameters. Such a request must be rejected.
  [[nodiscard]] static bool fits(const HttpRequest& request);
  /// Logs a request that `role` has allowed, unless that is `watch`. The repetitions of a read or of a backup's request
  /// are only counted, and logged once in a period.
  void note_allowed(const OperatorName& caller, OperatorRole role, const HttpRequest& request);
  /// Logs the first rejections of a period, and counts the others. `caller` is empty if the token is unknown. Those
  /// rejections have a separate limit, so that a stranger cannot hide the ones of an operator.
  void note_rejected(const OperatorName& caller, const HttpRequest& request, std::string_view reason);
  /// Logs the counts of the periods that have ended. Call it for every request.
  void poll();

 private:
  struct Period {
    std::int64_t end_ns = 0;
    std::uint64_t count = 0;
  };

  void end_periods(std::int64_t now_ns);

  Clock& clock_;
  const Writer write_;

  std::mutex mutex_;  // Guards the fields below.
  std::int64_t next_poll_ns_ = 0;
  std::map<Entry, std::map<std::string, Period>> repetitions_;  // By the text of the first line.
  Period rejections_[2];                                        // Of strangers, and of operators.
};

}  // namespace lockstep
