// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/trap_log.hpp"

#include <chrono>

#include "base/log.hpp"
#include "base/text.hpp"

namespace lockstep {
namespace {

std::uint64_t site_hash(const TrapReport& report) {
  return (std::uint64_t{name_id(report.actor)} << 32U | name_id(report.message)) + static_cast<unsigned>(report.kind);
}

std::uint64_t hash_without_digits(std::string_view text) {
  std::uint64_t hash = 0;
  for (const char byte : text) {
    if (byte < '0' || byte > '9') hash = hash * 131 + static_cast<unsigned char>(byte);
  }
  return hash;
}

}  // namespace

bool TrapLog::Group::count_if_in_use() {
  // Both acquire operations below pair with the exchange in take_lines(), which resets `traps` to 0.
  std::uint64_t seen = traps.load(std::memory_order_acquire);
  return seen != 0 && traps.compare_exchange_strong(seen, seen + 1, std::memory_order_acquire);
}

void TrapLog::Sink::on_trap(const TrapReport& report) {
  if (report.kind == TrapKind::no_actor) return;  // A message to a nonexistent actor is routine; do not log it.
  const std::uint64_t site = site_hash(report);
  const std::uint64_t text = hash_without_digits(report.what);
  Group* unused = nullptr;
  std::size_t of_site = 0;
  for (Group& group : groups) {
    if (group.traps.load(std::memory_order_acquire) != 0) {  // Pairs with the exchange in take_lines().
      const bool matches = group.site == site && (group.text == text || ++of_site == groups_per_site);
      if (!matches) continue;
      if (group.count_if_in_use()) return;
    }
    if (unused == nullptr) unused = &group;
  }
  if (unused == nullptr) {
    without_group.fetch_add(1, std::memory_order_relaxed);
    return;
  }
  unused->site = site;
  unused->text = text;
  unused->line = trap_line(report);
  unused->traps.store(1, std::memory_order_release);
}

std::vector<std::string> TrapLog::take_lines(std::int64_t now_ms) {
  std::vector<std::string> lines;
  for (Sink& executor : sinks_) {
    for (Group& group : executor.groups) {
      if (group.traps.load(std::memory_order_acquire) == 0) continue;  // Pairs with the store in on_trap().
      std::string line = fmt::format("seq {}", group.line->text());
      line.pop_back();  // Removes the newline.
      if (!group.logged_ms) {
        group.logged_ms = now_ms;
        lines.push_back(line);
      }
      if (now_ms - *group.logged_ms < group_lifetime_ms) continue;
      group.logged_ms.reset();
      if (const std::uint64_t more = group.traps.exchange(0, std::memory_order_release) - 1; more != 0)
        lines.push_back(fmt::format("suppressed {} similar to {}", pluralize(more, "trap"), line));
      if (const std::uint64_t other = executor.without_group.exchange(0, std::memory_order_relaxed); other != 0)
        lines.push_back(fmt::format("suppressed {}; see lockstep_traps_total", pluralize(other, "other trap")));
    }
  }
  return lines;
}

void TrapLog::log_after(std::int64_t elapsed_ms) {
  for (const std::string& line : take_lines(now_ms_ += elapsed_ms)) log_line(LogLevel::warning, "actor", line);
}

void TrapLog::start() {
  static constexpr std::chrono::milliseconds interval(200);
  thread_.emplace("trap-log", interval, [this] { log_after(interval.count()); });
}

TrapLog::~TrapLog() {
  if (!thread_) return;
  thread_.reset();
  log_after(0);
  log_after(group_lifetime_ms);
}

}  // namespace lockstep
