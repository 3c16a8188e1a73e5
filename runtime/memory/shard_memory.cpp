// SPDX-License-Identifier: Apache-2.0
#include "runtime/memory/shard_memory.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <bit>
#include <utility>

#include "lockstep/detail/actor_header.hpp"
#include "lockstep/detail/assert.hpp"

namespace lockstep {
namespace {

/// The part of a root that is in its arena's first page has at most this size.
constexpr std::size_t first_root_bytes = page_bytes - sizeof(ArenaHeader);

/// Returns the terms of a head's first page, plus a constant that depends only on the size of `root`. That constant
/// cancels, because an arena is opened and closed with the same size.
HashSum products_of_head(const void* header, std::span<const std::byte> root) {
  HashSum sum = 0;
#pragma GCC unroll 6
  for (std::size_t at = 0; at != sizeof(ArenaHeader); at += 16)
    sum += nh_product(static_cast<const std::byte*>(header) + at, nh_key_bytes() + at);
  for (std::size_t end = std::min(root.size(), first_root_bytes); end != 0; end -= 16)
    sum += nh_product(&root[end - 16], nh_key_bytes() + sizeof(ArenaHeader) + end - 16);
  return sum;
}

}  // namespace

KeyedHash::KeyedHash(const HashSecret& secret) {
  for (std::uint64_t i = 0; i < std::size(key_); ++i) key_[i] = siphash13(secret, object_bytes(i)) | 1U;
}

ShardMemory::ShardMemory(std::uint64_t max_bytes, const HashSecret& secret) : hash_(secret) {
  limit_bytes = max_bytes;
  objects = &live_objects_;
  buckets_.reserve(1);
  buckets_[0] = none;
}

ShardMemory::~ShardMemory() {
  for (std::uint32_t index = 0; index < count_; ++index) std::destroy_at(&slot(index));
}

std::uint32_t ShardMemory::create(const Address& actor, std::uint64_t capacity_bytes, std::uint32_t root_bytes) {
  const std::uint64_t bytes = Arena::initial_bytes(root_bytes);
  if (used_bytes + bytes > limit_bytes || count_ == none) return none;
  GrowingBuffer buffer(bytes);
  Arena::format(buffer.data(), capacity_bytes, root_bytes);
  const std::uint32_t index = append(actor, std::move(buffer));
  // The sum is still that of zeros.
  take_out_head(index, ArenaHeader{}, image(index).subspan(sizeof(ArenaHeader), root_bytes));
  return index;
}

void ShardMemory::reserve(std::size_t count) {
  LOCKSTEP_ASSERT(count_ == 0, "only an empty shard can replace its buckets");
  bucket_count_ = 2 * count + 1;
  mask_ = std::bit_ceil(bucket_count_) - 1;
  buckets_.reserve(bucket_count_);
  std::fill_n(buckets_.data(), bucket_count_, none);
  slots_.reserve(count * sizeof(Slot));
  populate_for_writing(slots_.bytes());
}

Result<void> ShardMemory::restore(const Address& actor, std::uint64_t capacity_bytes, std::uint64_t image_bytes,
                                  GrowingBuffer buffer) {
  if (image_bytes > buffer.bytes().size() || !Arena::is_image(buffer.bytes().first(image_bytes), capacity_bytes))
    return fail(ErrorCode::corrupt, fmt::format("snapshot image of {} bytes is invalid for an arena of {} bytes",
                                                image_bytes, capacity_bytes));
  const std::uint32_t index = append(actor, std::move(buffer));
  hash_range<1>(index, image(index));
  sum_ += shard_term(index, digest_of(index));
  return {};
}

void ShardMemory::add_stored(std::uint32_t count, std::uint64_t bytes, const Digest& digest) {
  LOCKSTEP_ASSERT(count_ == 0, "only an empty shard can take stored arenas");
  slots_.reserve(std::size_t{count} * sizeof(Slot));  // Their slots are zeros, whose pages take no memory.
  count_ = count;
  used_bytes = bytes;
  sum_ = digest;
}

void ShardMemory::load(std::uint32_t index, const Address& actor, GrowingBuffer buffer) {
  LOCKSTEP_ASSERT(is_stored(index), "an arena must be loaded only once");
  fill_slot(index, actor, std::move(buffer));
  hash_range<1>(index, image(index));
}

std::uint32_t ShardMemory::append(const Address& actor, GrowingBuffer buffer) {
  const std::uint32_t index = count_;
  slots_.reserve((std::size_t{index} + 1) * sizeof(Slot));
  fill_slot(index, actor, std::move(buffer));
  ++count_;
  used_bytes += image(index).size();
  return index;
}

void ShardMemory::fill_slot(std::uint32_t index, const Address& actor, GrowingBuffer&& buffer) {
  if (count_ >= bucket_count_ / 2) {  // Two buckets for each actor keep most chains at one slot.
    buckets_.reserve(bucket_count_ + 2);
    for (int split = 0; split < 2; ++split) {
      const std::uint64_t added = bucket_count_++;
      buckets_[added] = none;
      mask_ |= added;
      for (std::uint32_t moved = std::exchange(buckets_[added & mask_ >> 1U], none); moved != none;)
        link(std::exchange(moved, slot(moved).next));
    }
  }
  Slot& added = *::new (static_cast<void*>(&slot(index))) Slot;
  added.key = actor.key;
  added.type = actor.type;
  added.has_string_key = !actor.string_key.empty();
  added.buffer = std::move(buffer);
  link(index);
  static_cast<void>(grow(index, 0));
}

Address ShardMemory::owner_of(std::uint32_t index) const {
  const Slot& owner = slot(index);
  return {owner.type, 0, owner.key, owner.has_string_key ? address_in(owner.buffer.bytes()).string_key : StringKey{}};
}

[[gnu::noinline]] std::uint32_t ShardMemory::find_string(const Address& actor) const {
  return find_if(actor, [&](std::uint32_t index) {
    return reinterpret_cast<const ActorHeader*>(slot(index).buffer.data() + sizeof(ArenaHeader))->address() == actor;
  });
}

void ShardMemory::link(std::uint32_t index) {
  slot(index).next = std::exchange(bucket_of(short_owner_of(index)), index);
}

std::uint32_t& ShardMemory::link_to(std::uint32_t index) const {
  std::uint32_t* link = &bucket_of(short_owner_of(index));
  while (*link != index) link = &slot(*link).next;
  return *link;
}

void ShardMemory::remove(std::uint32_t index) {
  LOCKSTEP_ASSERT(!is_stored(count_ - 1), "a stored arena must keep its number");
  digest();
  const std::uint32_t last = --count_;
  live_objects_.remove(index, last);
  used_bytes -= image(index).size();
  sum_ -= shard_term(index, digest_of(index));
  link_to(index) = slot(index).next;
  if (observer_ != nullptr) observer_->on_remove(index, last, std::move(slot(index).buffer));
  if (index != last) {
    sum_ -= shard_term(last, digest_of(last));
    sum_ += shard_term(index, digest_of(last));
    link_to(last) = index;
    slot(index) = std::move(slot(last));
  }
  std::destroy_at(&slot(last));
}

void ShardMemory::replace(std::uint32_t index, GrowingBuffer buffer) {
  digest();
  Slot& replaced = slot(index);
  used_bytes -= image(index).size();
  sum_ -= shard_term(index, digest_of(index));
  if (observer_ != nullptr) observer_->on_remove(index, index, std::move(replaced.buffer));
  replaced.buffer = std::move(buffer);
  replaced.sum = 0;
  replaced.pages.reset();
  used_bytes += image(index).size();
  static_cast<void>(grow(index, 0));
  hash_range<1>(index, image(index));
  sum_ += shard_term(index, digest_of(index));
  if (hash_observer_ != nullptr) hash_observer_->on_hashed(*this, index, sizeof(ArenaHeader));
}

ArenaMemory ShardMemory::grow(std::uint32_t index, std::uint64_t bytes) {
  Slot& grown = slot(index);
  const std::uint64_t old_pages = grown.pages ? page_count(grown.buffer.bytes().size()) : 0;
  grown.buffer.reserve(bytes);
  if (const std::uint64_t pages = page_count(grown.buffer.bytes().size()); pages > 1) {
    if (old_pages == 0) grown.pages = std::make_unique<GrowingArray<PageHash>>();
    grown.pages->reserve(pages);
    PageHash::set_weights({grown.pages->data(), pages}, old_pages);
    if (old_pages == 0) (*grown.pages)[0].sum = grown.sum;
  }
  return memory_of(index);
}

/// Adds the terms of `bytes` to an arena's sums, or subtracts them. `offset` is their place in the arena, and starts a
/// page.
template <int sign>
[[gnu::always_inline]] inline void ShardMemory::hash_range(std::uint32_t index, std::span<const std::byte> bytes,
                                                           std::uint64_t offset) {
  Slot& hashed = slot(index);
  const auto terms_of = [&](std::span<const std::byte> piece) {
    const HashSum terms = page_sum(piece);
    return sign > 0 ? terms : -terms;
  };
  if (!hashed.pages) {
    hashed.sum += terms_of(bytes);
    return;
  }
  for (PageHash* page = hashed.pages->data() + offset / page_bytes; !bytes.empty(); ++page) {
    const std::span<const std::byte> piece = bytes.first(std::min(bytes.size(), page_bytes));
    const HashSum change = terms_of(piece);
    page->sum += change;
    hashed.sum += change * page->weight;
    bytes = bytes.subspan(piece.size());
  }
}

void ShardMemory::open(std::uint32_t index, std::uint32_t root_bytes) {
  if (slot(index).is_open) return;
  prepare_step(index, root_bytes);
  const std::byte* const head = slot(index).buffer.data();
  take_out_head(index, *reinterpret_cast<const ArenaHeader*>(head), {head + sizeof(ArenaHeader), root_bytes});
}

void ShardMemory::open_during_step(const Arena& arena) {
  const ArenaHeader& header = arena.has_used_allocator() ? arena.old_header() : arena.header();
  take_out_head(arena.index(), header, arena.undo_log().root());
}

/// Opens an arena. `header` and `root` are its head as it was last hashed.
void ShardMemory::take_out_head(std::uint32_t index, const ArenaHeader& header, std::span<const std::byte> root) {
  sum_ -= shard_term(index, digest_of(index));
  const HashSum products = products_of_head(&header, root);
  slot(index).sum -= products;
  if (slot(index).pages) (*slot(index).pages)[0].sum -= products;
  if (root.size() > first_root_bytes) hash_range<-1>(index, root.subspan(first_root_bytes), page_bytes);
  slot(index).is_open = true;
  open_.push_back({index, static_cast<std::uint32_t>(root.size())});
}

Digest ShardMemory::digest() {
  constexpr std::size_t lookahead = 3;
  for (std::size_t at = 0; at != open_.size(); ++at) {
    if (at + 2 * lookahead < open_.size()) prefetch_slot(open_[at + 2 * lookahead].index);
    if (at + lookahead < open_.size()) prefetch_head(open_[at + lookahead].index);
    const auto [index, root_bytes] = open_[at];
    const std::span<const std::byte> root = slot(index).buffer.bytes().subspan(sizeof(ArenaHeader), root_bytes);
    const HashSum products = products_of_head(slot(index).buffer.data(), root);
    slot(index).sum += products;
    if (slot(index).pages) (*slot(index).pages)[0].sum += products;
    if (root.size() > first_root_bytes) hash_range<1>(index, root.subspan(first_root_bytes), page_bytes);
    slot(index).is_open = false;
    sum_ += shard_term(index, digest_of(index));
    if (hash_observer_ != nullptr) hash_observer_->on_hashed(*this, index, sizeof(ArenaHeader) + root_bytes);
  }
  open_.clear();
  return sum_;
}

bool ShardMemory::is_intact(std::uint32_t index, std::uint64_t page) const {
  if (image(index).size() > slot(index).buffer.bytes().size()) return false;  // The size in the header is corrupt.
  return page_sum(image_page(slot(index).buffer.bytes(), page)) == sum_of(index, page);
}

void ShardMemory::rehash(std::uint32_t index, std::uint64_t page) {
  LOCKSTEP_ASSERT(image(index).size() <= slot(index).buffer.bytes().size(),
                  "an arena's size must not exceed its memory");
  const ArenaMemory memory = memory_of(index);
  const HashSum error = page_sum(image_page(memory.bytes, page)) - sum_of(index, page);
  open(index, 0);
  memory.pages[page].sum += error;
  *memory.sum += error * memory.pages[page].weight;
  digest();
}

}  // namespace lockstep
