// SPDX-License-Identifier: Apache-2.0
#include "runtime/core/batch_pool.hpp"

#include <algorithm>
#include <bit>
#include <cstring>
#include <new>
#include <utility>

#include "journal/format/format.hpp"
#include "lockstep/detail/assert.hpp"

namespace lockstep {
namespace {

Region allocate_buffers(const BatchPool::Options& options, std::size_t stride) {
  const std::size_t bytes = options.buffers * stride;
  auto memory = options.sparse ? Region::reserve(bytes, "batch pool") : Region::allocate(bytes, "batch pool");
  if (!memory) throw std::bad_alloc();
  return std::move(*memory);
}

}  // namespace

BatchPool::BatchPool(const Options& options)
    : options_(options),
      mask_(options.buffers - 1),
      stride_(block_total_bytes(options.max_batch_bytes)),
      memory_(allocate_buffers(options, stride_)),
      headers_(options.buffers),
      sector_hashes_(options.buffers * sector_count(options.max_batch_bytes)),
      flags_(options.buffers),
      read_index_(options.last_index),
      sealed_(options.last_index),
      durable_(options.last_index),
      committed_(options.last_index),
      executed_(options.executors) {
  LOCKSTEP_ASSERT(std::has_single_bit(options.buffers) && options.buffers >= 2,
                  "the number of batch buffers must be a power of two and at least 2");
  LOCKSTEP_ASSERT(options.max_batch_bytes != 0 && options.max_batch_bytes % buffer_alignment == 0,
                  "max_batch_bytes must be a multiple of 4096");
  LOCKSTEP_ASSERT(options.executors != 0, "batch pool requires at least one executor");
  for (SharedCursor& cursor : executed_) cursor.publish(options.last_index);
}

bool BatchPool::can_open(std::uint64_t index) {
  if (index - read_index_ <= options_.buffers) return true;

  // released_ can decrease, when the journal borrows a buffer while it still has copies of earlier batches to write.
  // The buffers of those batches stay free, and the sequencer may be filling one.
  const std::uint64_t stored = std::max(durable_.read(), released_);
  read_index_ = std::max(read_index_, std::min(stored, executed_by_all()));
  return index - read_index_ <= options_.buffers;
}

void BatchPool::add_committed(const BatchView& batch) {
  const std::uint64_t index = batch.header->index;
  std::byte* const to = payload(index);
  const std::byte* const from = batch.payload.data();
  const std::size_t bytes = batch.payload.size();
#pragma GCC unroll 8
  for (std::size_t at = 0; at < bytes; at += 16)
    std::memcpy(to + at, from + at, 16);  // Records are padded to 16 bytes.
  header(index) = *batch.header;
  publish_sealed(index);
  durable_.publish(index);
  committed_.publish(index);
}

void BatchPool::truncate(std::uint64_t index) {
  LOCKSTEP_ASSERT(committed_.read() <= index && index <= sealed(),
                  "truncation index must be between the last committed batch and the last batch in the pool");
  sealed_.store(index);
  released_ = std::min(released_, index);
  if (durable_.read() > index) durable_.store(index);
}

}  // namespace lockstep
