// SPDX-License-Identifier: Apache-2.0
#include "runtime/authentication/key_refresher.hpp"

#include "base/log.hpp"

namespace lockstep {

void KeyRefresher::poll() {
  if (is_due()) refresh();
  if (may_save_.load(std::memory_order_relaxed) && effects_.steady_ns() >= save_at_ns_) save();
}

bool KeyRefresher::is_due() const {
  const bool is_urgent = has_download_failed_ || is_requested_.load(std::memory_order_relaxed);
  return !has_tried() || effects_.steady_ns() - tried_at_ns_ >= (is_urgent ? min_pause_ns : max_pause_ns);
}

void KeyRefresher::refresh() {
  is_requested_.store(false, std::memory_order_relaxed);
  const Result<void> refreshed = download_and_install();
  tried_at_ns_ = effects_.steady_ns();
  if (refreshed) stale_at_ns_ = tried_at_ns_ + stale_after_ns;
  is_stale_.store(tried_at_ns_ >= stale_at_ns_, std::memory_order_relaxed);
  if (!refreshed && !has_download_failed_)
    log(LogLevel::warning, "node", "cannot refresh the signing keys from {}, so any previous keys stay in use: {}",
        url_, refreshed.error().message);
  if (refreshed && has_download_failed_) log(LogLevel::info, "node", "{} is available again", url_);
  has_download_failed_ = !refreshed;
  has_tried_.store(true, std::memory_order_relaxed);
}

Result<void> KeyRefresher::download_and_install() {
  std::string text = LOCKSTEP_TRY(effects_.download());
  if (text == installed_) return {};
  LOCKSTEP_TRY(effects_.install(text));
  installed_ = std::move(text);
  save_at_ns_ = effects_.steady_ns();
  return {};
}

void KeyRefresher::save() {
  const Result<void> saved = effects_.save(*installed_);
  if (!saved && !has_save_failed_)
    log(LogLevel::warning, "node", "cannot keep a copy of {} for the next start: {}", url_, saved.error().message);
  has_save_failed_ = !saved;
  save_at_ns_ = saved ? INT64_MAX : effects_.steady_ns() + min_pause_ns;
}

}  // namespace lockstep
