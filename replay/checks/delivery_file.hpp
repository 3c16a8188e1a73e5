// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Passes the accepted deliveries of links from the baseline's process to that of the other build, through a file in
/// memory. The baseline never waits. Each delivery consists of 64-bit words:
///
///     | batch | seq | oldest_call_seq | N | N times a CallIdentity |
///
/// The processes share the file position. It is the last batch that the baseline has finished, because the kernel
/// changes that number atomically.
///
/// Not thread-safe.

#include <sys/types.h>

#include <cstdint>
#include <functional>
#include <map>

#include "actors/src/links/delivery_observer.hpp"
#include "base/descriptor.hpp"
#include "base/error.hpp"

namespace lockstep {

/// The DeliveryObserver of this process, while it exists.
class DeliveryFile final : public detail::DeliveryObserver {
 public:
  /// Creates the file that both processes inherit.
  [[nodiscard]] static Result<Descriptor> create();

  /// `running_batch` returns the batch that is running. It is called before each wait for the baseline.
  DeliveryFile(Descriptor file, bool is_baseline, std::function<std::uint64_t()> running_batch);
  ~DeliveryFile() override;

  /// In the baseline, lets the other build run the deliveries up to `batch`.
  void finish(std::uint64_t batch);

  [[nodiscard]] bool is_baseline() const override { return is_baseline_; }
  void add(const detail::AcceptedDelivery& delivery) override;
  /// Waits until the baseline has finished the running batch.
  [[nodiscard]] const detail::AcceptedDelivery* find(std::uint64_t seq) override;

 private:
  [[nodiscard]] std::uint64_t finished_by_baseline() const;
  void read_batch(std::uint64_t batch);

  Descriptor file_;
  bool is_baseline_;
  std::function<std::uint64_t()> running_batch_;
  off_t offset_ = 0;
  std::uint64_t batch_ = 0;                                       // The last batch that was finished or read.
  std::map<std::uint64_t, detail::AcceptedDelivery> deliveries_;  // Those of batch_, by seq.
};

}  // namespace lockstep
