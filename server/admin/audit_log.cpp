// SPDX-License-Identifier: Apache-2.0
#include "server/admin/audit_log.hpp"

#include <fmt/format.h>

#include <atomic>

#include "base/log.hpp"
#include "base/text.hpp"

namespace lockstep {
namespace {

std::atomic<std::uint64_t> rejected_token_count{0};  // Relaxed: it publishes no data.

constexpr std::size_t max_operator_bytes = 6144;

/// Omits the parameters that only name a console's job or a part of a download.
std::string target_with_parameters(const HttpRequest& request) {
  std::string target = request.path;
  char separator = '?';
  for (const HttpParameters* parameters : {&request.query, &request.form})
    for (const auto& [name, value] : *parameters)
      if (name != "job" && name != "offset")
        target += fmt::format("{}{}={}", std::exchange(separator, '&'), name, value);
  return target;
}

std::string audit_text(const OperatorName& caller, const HttpRequest& request, const std::string& target) {
  const std::string text = request.method + " " + target;
  const std::string name = caller.exists() ? "operator " + caller.text() : "an unknown caller";

  // A stranger must not choose the size of a line.
  const std::size_t max_bytes = caller.exists() ? max_operator_bytes : 128;
  const std::string line = fmt::format("{} at {}: {:?}", name, request.address, text.substr(0, max_bytes));
  return text.size() <= max_bytes ? line : fmt::format("{} and {} more bytes", line, text.size() - max_bytes);
}

}  // namespace

bool AuditLog::fits(const HttpRequest& request) {
  return request.method.size() + 1 + target_with_parameters(request).size() <= max_operator_bytes;
}

std::uint64_t rejected_admin_tokens() {
  return rejected_token_count.load(std::memory_order_relaxed);
}

void AuditLog::write_to_log(Entry entry, const std::string& text) {
  if (entry == Entry::reserved) return log_with_reserve("admin", text);
  log_line(entry == Entry::rejection ? LogLevel::warning : LogLevel::info, "admin", text);
}

AuditLog::~AuditLog() {
  end_periods(clock_.steady_ns() + period_ns);
}

void AuditLog::note_allowed(const OperatorName& caller, OperatorRole role, const HttpRequest& request) {
  if (role == OperatorRole::watch) return;

  // A backup's parameters differ in each request.
  const bool is_backup = role == OperatorRole::backup;
  const std::string text = audit_text(caller, request, is_backup ? request.path : target_with_parameters(request));
  if (role == OperatorRole::change) return write_(Entry::reserved, text);

  const Entry entry = is_backup ? Entry::reserved : Entry::read;
  const std::lock_guard lock(mutex_);
  std::map<std::string, Period>& recent = repetitions_[entry];
  if (const auto found = recent.find(text); found != recent.end()) {
    ++found->second.count;
    return;
  }

  constexpr std::size_t max_remembered = 1024;
  if (recent.size() < max_remembered) recent[text] = {clock_.steady_ns() + period_ns};
  write_(entry, text);
}

void AuditLog::note_rejected(const OperatorName& caller, const HttpRequest& request, std::string_view reason) {
  rejected_token_count.fetch_add(1, std::memory_order_relaxed);

  const std::lock_guard lock(mutex_);
  Period& period = rejections_[caller.exists() ? 1 : 0];
  if (period.count == 0) period.end_ns = clock_.steady_ns() + period_ns;
  ++period.count;
  if (period.count > rejections_per_period) return;

  write_(Entry::rejection,
         fmt::format("rejected the token of {}: {}", audit_text(caller, request, request.path), reason));
}

void AuditLog::poll() {
  constexpr std::int64_t interval_ns = 1'000'000'000;
  const std::int64_t now_ns = clock_.steady_ns();
  const std::lock_guard lock(mutex_);
  if (now_ns < next_poll_ns_) return;

  next_poll_ns_ = now_ns + interval_ns;
  end_periods(now_ns);
}

void AuditLog::end_periods(std::int64_t now_ns) {
  for (Period& period : rejections_) {
    if (now_ns < period.end_ns) continue;
    if (period.count > rejections_per_period)
      write_(Entry::rejection, fmt::format("rejected {} without logging the callers",
                                           pluralize(period.count - rejections_per_period, "more token")));
    period = {};
  }

  for (auto& [entry, recent] : repetitions_) {
    std::erase_if(recent, [&](const auto& each) { return each.second.end_ns <= now_ns && each.second.count == 0; });
    for (auto& [text, period] : recent) {
      if (now_ns < period.end_ns) continue;
      write_(entry, fmt::format("{}, repeated {}", text, pluralize(period.count, "time")));
      period = {now_ns + period_ns};
    }
  }
}

}  // namespace lockstep
