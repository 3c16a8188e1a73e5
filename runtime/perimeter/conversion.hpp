// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A large message takes longer to convert to or from JSON than a whole PollBudget. Another thread therefore converts
/// it, while the client I/O thread keeps polling. Client I/O thread only, except Conversion::run().

#include <cstddef>
#include <future>
#include <memory>

namespace lockstep {

class Conversion {
 public:
  /// A codec converts a message of up to this size itself.
  static constexpr std::size_t max_inline_bytes = 32U << 10U;

  virtual ~Conversion() = default;
  /// Computes the result. May use only this object and immutable data.
  virtual void run() = 0;

  std::size_t memory_bytes = 0;
  bool is_done = false;  ///< The result may be read.
};

/// Runs one conversion at a time. The destructor waits for it.
class ConversionRunner {
 public:
  /// Without `uses_thread`, poll() runs the conversion itself, which keeps a simulation deterministic.
  explicit ConversionRunner(bool uses_thread) : uses_thread_(uses_thread) {}

  [[nodiscard]] bool is_busy() const { return running_ != nullptr; }
  /// Requires !is_busy().
  void start(std::shared_ptr<Conversion> conversion);
  /// Returns true if a conversion has just become done.
  [[nodiscard]] bool poll();

 private:
  bool uses_thread_;
  bool has_warned_ = false;
  std::shared_ptr<Conversion> running_;
  std::future<void> thread_;
};

}  // namespace lockstep
