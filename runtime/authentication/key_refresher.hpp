// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Keeps the keys of one JWKS URL current, and keeps a copy of them for the next start.
///
/// Any stranger can cause a request(), so at least min_pause_ns pass between two downloads. A request during that pause
/// or during a download is served by the next download. After a failure, the previous keys stay in use. The log reports
/// only changes, so a stranger cannot fill it.
///
/// One thread calls poll(), which blocks in the Effects. The other functions are thread-safe.

#include <atomic>
#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <utility>

#include "base/error.hpp"

namespace lockstep {

class KeyRefresher {
 public:
  /// The pause between downloads after a request or a failure.
  static constexpr std::int64_t min_pause_ns = 5'000'000'000;
  /// The pause otherwise. It limits how long the node accepts a key that the provider has removed.
  static constexpr std::int64_t max_pause_ns = 300'000'000'000;
  static constexpr std::int64_t stale_after_ns = 3 * max_pause_ns;

  struct Effects {
    std::function<std::int64_t()> steady_ns;
    std::function<Result<std::string>()> download;
    /// Makes the node use the keys in a downloaded text. Fails if the text is not a usable key set.
    std::function<Result<void>(const std::string&)> install;
    /// Replaces the copy with a text that install() has accepted.
    std::function<Result<void>(const std::string&)> save;
  };

  /// `url` appears in the log.
  KeyRefresher(std::string url, Effects effects) : url_(std::move(url)), effects_(std::move(effects)) {}

  void poll();
  /// Asks for an early download.
  void request() { is_requested_.store(true, std::memory_order_relaxed); }
  /// Lets poll() save the copy from now on.
  void allow_saving() { may_save_.store(true, std::memory_order_relaxed); }
  /// Returns true once the first download has succeeded or failed.
  [[nodiscard]] bool has_tried() const { return has_tried_.load(std::memory_order_relaxed); }
  /// Returns true if the last download has failed, and none had succeeded in the stale_after_ns before it.
  [[nodiscard]] bool is_stale() const { return is_stale_.load(std::memory_order_relaxed); }

 private:
  [[nodiscard]] bool is_due() const;
  void refresh();
  [[nodiscard]] Result<void> download_and_install();
  void save();

  std::string url_;
  Effects effects_;
  std::optional<std::string> installed_;
  std::int64_t tried_at_ns_ = 0;  // When the last download ended.
  std::int64_t stale_at_ns_ = INT64_MIN;
  std::int64_t save_at_ns_ = INT64_MAX;  // INT64_MAX if there is nothing to save.
  bool has_download_failed_ = false;
  bool has_save_failed_ = false;
  // These flags are relaxed, because they publish no other data.
  std::atomic<bool> is_requested_ = false;
  std::atomic<bool> may_save_ = false;
  std::atomic<bool> has_tried_ = false;
  std::atomic<bool> is_stale_ = false;
};

}  // namespace lockstep
