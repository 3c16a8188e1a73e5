// SPDX-License-Identifier: Apache-2.0
#include "runtime/core/batch_pool.hpp"

#include <algorithm>
#include <bit>
#include <new>
#include <utility>

#include "lockstep/detail/assert.hpp"
#include "runtime/core/placement.hpp"

namespace lockstep {
namespace {

Region allocate_slabs(const BatchPool::Options& options) {
  const std::size_t bytes = std::size_t{options.slabs} * options.max_batch_bytes;
  auto memory = options.sparse ? Region::reserve(bytes, "batch pool") : Region::allocate(bytes, "batch pool");
  if (!memory) throw std::bad_alloc();
  return std::move(*memory);
}

/// For each batch, the pool lists the records that each executor must handle. Returns the size of one such list: an
/// offset for every record of a full batch, plus a cache line for the count.
std::size_t record_list_bytes(const BatchPool::Options& options) {
  return options.max_batch_bytes / sizeof(RecordHeader) * sizeof(std::uint32_t) + 64;
}

Region reserve_record_lists(const BatchPool::Options& options) {
  if (options.executors <= 1) return {};
  auto memory = Region::reserve(record_list_bytes(options) * options.slabs * options.executors, "record lists");
  if (!memory) throw std::bad_alloc();
  return std::move(*memory);
}

}  // namespace

BatchPool::BatchPool(const Options& options)
    : options_(options),
      mask_(options.slabs - 1),
      memory_(allocate_slabs(options)),
      record_lists_(reserve_record_lists(options)),
      headers_(options.slabs),
      flags_(options.slabs),
      read_index_(options.last_index),
      sealed_(options.last_index),
      written_(options.last_index),
      committed_(options.last_index),
      executed_(options.executors) {
  LOCKSTEP_ASSERT(std::has_single_bit(options.slabs) && options.slabs >= 2,
                  "the number of batch buffers (slabs) must be a power of two and at least 2");
  LOCKSTEP_ASSERT(options.max_batch_bytes != 0 && options.max_batch_bytes % slab_alignment == 0,
                  "max_batch_bytes must be a multiple of 4096");
  LOCKSTEP_ASSERT(options.executors != 0, "batch pool requires at least one executor");
  for (SharedCursor& cursor : executed_) cursor.publish(options.last_index);
}

bool BatchPool::can_open(std::uint64_t index) {
  if (index - read_index_ <= options_.slabs) return true;
  read_index_ = std::min(written_.read(), executed_by_all());
  return index - read_index_ <= options_.slabs;
}

void BatchPool::add_committed(const BatchView& batch) {
  const std::uint64_t index = batch.header->index;
  std::ranges::copy(batch.payload, payload(index));
  header(index) = *batch.header;
  publish_sealed(index);
  written_.publish(index);
  committed_.publish(index);
}

inline std::uint32_t* BatchPool::record_list(std::uint64_t index, std::uint32_t executor) const {
  const std::size_t list = (index & mask_) * options_.executors + executor;
  return reinterpret_cast<std::uint32_t*>(record_lists_.data() + list * record_list_bytes(options_));
}

[[gnu::flatten]] void BatchPool::assign_records(std::uint64_t index) {
  for (std::uint32_t executor = 0; executor < options_.executors; ++executor) record_list(index, executor)[0] = 0;
  RecordCursor records(view(index).payload);
  std::uint32_t offset = 0;
  const auto assign_to = [&](std::uint32_t executor) {
    std::uint32_t* const list = record_list(index, executor);
    list[++list[0]] = offset;
  };
  while (const std::optional<RecordView> record = records.next()) {
    const RecordHeader& fields = *record->header;
    if (fields.kind == RecordKind::message) {
      assign_to(executor_of(home_of({fields.actor_type, 0, fields.key}, options_.shards).shard, options_.executors));
    } else {
      for (std::uint32_t executor = 0; executor < options_.executors; ++executor) assign_to(executor);
    }
    offset += static_cast<std::uint32_t>(record_bytes(fields.length));
  }
}

std::optional<std::span<const std::uint32_t>> BatchPool::records_for(std::uint64_t index,
                                                                     std::uint32_t executor) const {
  if (options_.executors == 1) return std::nullopt;
  const std::uint32_t* const list = record_list(index, executor);
  return std::span(list + 1, list[0]);
}

void BatchPool::truncate(std::uint64_t index) {
  LOCKSTEP_ASSERT(committed_.read() <= index && index <= sealed(),
                  "truncation index must be between the last committed batch and the last batch in the pool");
  sealed_.publish(index);
  if (written_.read() > index) written_.publish(index);
}

BatchView BatchPool::view(std::uint64_t index) const {
  const BatchHeader& header = headers_[index & mask_];
  LOCKSTEP_ASSERT(header.index == index, "batch must not be read after its buffer is reused");
  return {&header, {slab(index), header.payload_bytes}};
}

std::span<const std::byte> BatchPool::padded_payload(std::uint64_t index) const {
  const std::size_t bytes = headers_[index & mask_].payload_bytes;
  return {slab(index), (bytes + slab_alignment - 1) & ~(slab_alignment - 1)};
}

std::uint64_t BatchPool::executed_by_all() const {
  std::uint64_t slowest = UINT64_MAX;
  for (const SharedCursor& cursor : executed_) slowest = std::min(slowest, cursor.read());
  return slowest;
}

}  // namespace lockstep
