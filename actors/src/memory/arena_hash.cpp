// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/arena_hash.hpp"

#include <algorithm>
#include <cstring>
#include <memory>

#include "base/state_digest.hpp"
#include "lockstep/detail/prefetch_line.hpp"

namespace lockstep {
namespace {

static_assert(page_bytes == state_page_bytes);

// Every commit runs the next two functions. For one unit, g++ 12 needs about 40 instructions, and the assembly code 26.

/// Returns the terms (base/state_digest.hpp) of an entry's new units, which are at `now`, minus those of its old units.
/// Optionally copies the new units to `copy`.
template <bool copies>
[[gnu::always_inline]] inline Digest change_of_terms(const UndoLog::Entry& entry, const std::byte* now,
                                                     const std::byte* keys, std::byte* copy) {
  std::size_t bytes = entry.length;
#ifdef __x86_64__
  Digest change;
  asm volatile(
      "   xor %k[low], %k[low]; xor %k[high], %k[high]\n"
      "1: mov -16(%[now],%[at]), %%rax; mov -8(%[now],%[at]), %%rdx\n"
      "   .if %c[copies]; mov %%rax, -16(%[copy],%[at]); mov %%rdx, -8(%[copy],%[at]); .endif\n"
      "   add -16(%[keys],%[at]), %%rax; add -8(%[keys],%[at]), %%rdx\n"
      "   mul %%rdx; add %%rax, %[low]; adc %%rdx, %[high]\n"
      "   mov -8(%[entry],%[at]), %%rax; mov (%[entry],%[at]), %%rdx\n"
      "   add -16(%[keys],%[at]), %%rax; add -8(%[keys],%[at]), %%rdx\n"
      "   mul %%rdx; sub %%rax, %[low]; sbb %%rdx, %[high]\n"
      "   sub $16, %[at]; jnz 1b"
      : [low] "=&r"(change.low), [high] "=&r"(change.high), [at] "+&r"(bytes)
      :
      [entry] "r"(&entry), [now] "r"(now), [keys] "r"(keys), [copy] "r"(copies ? copy : now), [copies] "i"(int{copies})
      : "rax", "rdx", "cc", "memory");
  return change;
#else
  if constexpr (copies) std::memcpy(copy, now, bytes);
  HashSum change = 0;
  for (std::size_t at = 0; at != bytes; at += 16)
    change += nh_product(now + at, keys + at) - nh_product(entry.old() + at, keys + at);
  return to_digest(change);
#endif
}

/// Adds `change` to a page's sum, and with the page's weight to the arena's sum.
[[gnu::always_inline]] inline void add_change(PageHash& page, HashSum& arena_sum, Digest change) {
#ifdef __x86_64__
  static_assert(offsetof(PageHash, sum) == 0 && offsetof(PageHash, weight) == 16);
  asm volatile(
      "add %%rax, (%[page]); adc %[high], 8(%[page])\n"
      "imul 16(%[page]), %[high]; mulq 16(%[page]); add %[high], %%rdx\n"
      "add %%rax, (%[sum]); adc %%rdx, 8(%[sum])"
      : "+&a"(change.low), [high] "+&r"(change.high)
      : [page] "r"(&page), [sum] "r"(&arena_sum)
      : "rdx", "cc", "memory");
#else
  const HashSum whole = HashSum{change.high} << 64U | change.low;
  page.sum += whole;
  arena_sum += whole * page.weight;
#endif
}

}  // namespace

void PageHash::set_weights(std::span<PageHash> pages, std::uint64_t first) {
  for (std::uint64_t page = first; page < pages.size(); ++page) pages[page].weight = page_weight(page);
}

template <bool copies>
[[gnu::always_inline]] inline void ArenaHash::add_entry(const std::byte* base, UndoLog& log,
                                                        const UndoLog::Entry& entry, std::byte* copy) {
  log.forget(entry);
  const std::uint64_t offset = entry.offset();
  const Digest change = change_of_terms<copies>(entry, base + offset, nh_key_bytes() + offset % page_bytes, copy);
  add_change(pages_[entry.offset() / page_bytes], *sum_, change);
}

template <bool copies>
[[gnu::noinline]] std::byte* ArenaHash::add_log_without_zeros(const std::byte* base, UndoLog& log, std::byte* copy) {
  const UndoLog::Entry* entry = log.first_entry();
  do {
    add_entry<copies>(base, log, *entry, copy);
    if constexpr (copies) copy += entry->length;
    entry = reinterpret_cast<const UndoLog::Entry*>(entry->old() + entry->length);
  } while (reinterpret_cast<const std::byte*>(entry) != std::to_address(log.contents().end()));
  return copies ? copy : nullptr;
}
template std::byte* ArenaHash::add_log_without_zeros<false>(const std::byte*, UndoLog&, std::byte*);
template std::byte* ArenaHash::add_log_without_zeros<true>(const std::byte*, UndoLog&, std::byte*);

void ArenaHash::add_log(const std::byte* base, UndoLog& log) {
  constexpr std::size_t long_log_bytes = 16U << 10U;
  if (log.has_zeros()) {
    add_log_with_zeros(base, log);
  } else if (log.contents().size() > long_log_bytes) {
    add_long_log(base, log);
  } else if (log.has_entries()) {
    add_log_without_zeros<false>(base, log, nullptr);
  }
}

/// A long handler that fills fresh memory pushes its earlier writes out of the cache, so this loop loads them ahead.
[[gnu::noinline]] void ArenaHash::add_long_log(const std::byte* base, UndoLog& log) {
  constexpr std::size_t lead_entries = 12;
  const auto* const end = reinterpret_cast<const UndoLog::Entry*>(std::to_address(log.contents().end()));
  const auto next = [](const UndoLog::Entry* entry) {
    return reinterpret_cast<const UndoLog::Entry*>(entry->old() + entry->length);
  };

  const UndoLog::Entry* ahead = log.first_entry();
  for (std::size_t i = 0; i != lead_entries && ahead != end; ++i) ahead = next(ahead);

  for (const UndoLog::Entry* entry = log.first_entry(); entry != end; entry = next(entry)) {
    if (ahead != end) {
      const std::byte* const units = base + ahead->offset();
      prefetch_line(units);
      prefetch_line(units + ahead->length / 2);
      prefetch_line(units + ahead->length - 1);
      prefetch_line(&pages_[ahead->offset() / page_bytes]);
      log.prefetch_bits(*ahead);
      ahead = next(ahead);
    }
    add_entry<false>(base, log, *entry, nullptr);
  }
}

[[gnu::noinline]] void ArenaHash::add_log_with_zeros(const std::byte* base, UndoLog& log) {
  log.for_each([&](const UndoLog::Entry& entry) {
    const std::uint64_t offset = entry.offset();
    add_former_zeros(base, offset, offset + entry.bytes());
    if (entry.is_zeros()) return log.forget_zeros(entry);

    remove({entry.old(), entry.bytes()}, offset);
    log.forget(entry);
  });
}

[[gnu::noinline]] void ArenaHash::add_former_zeros(const std::byte* base, std::uint64_t begin, std::uint64_t end) {
  while (begin < end) {
    const std::uint64_t bytes = std::min(end - begin, page_bytes - begin % page_bytes);
    add_change(pages_[begin / page_bytes], *sum_, to_digest(page_sum({base + begin, bytes}, begin % page_bytes)));
    begin += bytes;
  }
}

void ArenaHash::remove(std::span<const std::byte> bytes, std::uint64_t offset) {
  add_change(pages_[offset / page_bytes], *sum_, to_digest(-page_sum(bytes, offset % page_bytes)));
}

}  // namespace lockstep
