// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Histogram is a log-linear histogram with 128 buckets per power of two. It covers all uint64 values to within 0.8% in
/// a fixed 58 KiB array. add() does not allocate, and merging is lossless.
///
/// To avoid coordinated omission, measure latency from the scheduled send time rather than the actual one.
///
/// Not thread-safe: use one per thread and merge afterwards. Modelled on HdrHistogram (http://hdrhistogram.org).

#include <array>
#include <bit>
#include <cstddef>
#include <cstdint>
#include <string>

namespace lockstep {

class Histogram {
 public:
  void add(std::uint64_t value, std::uint64_t times = 1) {
    counts_[bucket_of(value)] += times;
    count_ += times;
    sum_ += static_cast<double>(value) * static_cast<double>(times);
    if (value > max_) max_ = value;
    if (value < min_) min_ = value;
  }

  void merge(const Histogram& other);
  void clear() { *this = Histogram(); }

  [[nodiscard]] std::uint64_t count() const { return count_; }
  /// Returns the exact maximum, or 0 if empty.
  [[nodiscard]] std::uint64_t max() const { return max_; }
  [[nodiscard]] std::uint64_t min() const { return count_ == 0 ? 0 : min_; }
  [[nodiscard]] double mean() const { return count_ == 0 ? 0 : sum_ / static_cast<double>(count_); }

  /// Returns a percentile (0 to 100), overestimated by at most 0.8%. Returns 0 if empty.
  [[nodiscard]] std::uint64_t percentile(double percent) const;

  /// Returns the distribution in .hgrm format (https://hdrhistogram.github.io/HdrHistogram/plotFiles.html). Values are
  /// divided by `unit`; for example, 1000 converts nanoseconds to microseconds.
  [[nodiscard]] std::string hgrm(double unit = 1) const;

 private:
  static constexpr unsigned step_bits = 7;
  static constexpr std::uint64_t steps = std::uint64_t{1} << step_bits;

  /// Values below 128 have one bucket each. Larger values are bucketed by magnitude and the 7 bits after the leading 1.
  [[nodiscard]] static constexpr std::size_t bucket_of(std::uint64_t value) {
    if (value < steps) return value;
    const unsigned shift = static_cast<unsigned>(std::bit_width(value)) - 1 - step_bits;
    return ((shift + 1) << step_bits) + ((value >> shift) & (steps - 1));
  }
  /// Returns the largest value in a bucket.
  [[nodiscard]] static constexpr std::uint64_t top_of(std::size_t bucket) {
    if (bucket < steps) return bucket;
    const std::size_t shift = (bucket >> step_bits) - 1;
    return (((steps | (bucket & (steps - 1))) + 1) << shift) - 1;
  }

  std::array<std::uint64_t, (64 - step_bits + 1) << step_bits> counts_{};
  std::uint64_t count_ = 0;
  std::uint64_t max_ = 0;
  std::uint64_t min_ = UINT64_MAX;
  double sum_ = 0;
};

}  // namespace lockstep
