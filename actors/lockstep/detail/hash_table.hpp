// SPDX-License-Identifier: Apache-2.0
#pragma once

/// HashTable is the index of a HashMap. Each entry is stored in its own block, after a HashNode, and never moves.
/// Entries with equal hashes are sorted by the bytes of their keys, so the iteration order depends only on the set of
/// keys and on the hash secret.

#include <span>

#include "lockstep/detail/found_entries.hpp"
#include "lockstep/detail/hash_buckets.hpp"
#include "lockstep/detail/key.hpp"
#include "lockstep/detail/prefetch_line.hpp"
#include "lockstep/detail/probe.hpp"

namespace lockstep::detail {

template <class K, class V>
class HashTable {
  using Traits = KeyTraits<K>;
  using Key = KeyArg<K>;

 public:
  using Entry = std::pair<const K, V>;
  static constexpr bool is_ordered = false;

  /// Identifies an entry, or the end if `ref` is null.
  struct Position {
    BlockRef ref = {};
    std::uint32_t hash = 0;
  };

  using Place = Position;  ///< The result of a search. It has the key's hash if the key is absent.

  [[nodiscard]] static constexpr std::size_t block_bytes() { return entry_offset() + sizeof(Entry); }
  [[nodiscard]] static Entry& entry(BlockRef ref) {
    return *reinterpret_cast<Entry*>(block_at<std::byte>(ref) + entry_offset());
  }
  [[nodiscard]] std::size_t size() const { return buckets_.size(); }

  [[nodiscard]] Position find(Key key) const { return position_of(find_place(key)); }
  [[nodiscard, gnu::always_inline]] Place find_place(Key key) const {
    if (size() == 0) return {};
    if (!found_entries.empty()) {
      const BlockRef found = found_entries.candidate(identity(), Traits::hash(key));
      if (!found.is_null() && has_key(found, key)) return {found};
    }
    return search(key);
  }
  [[nodiscard]] static Position position_of(Place found) { return position(found.ref); }
  /// Returns the first entry after `key` in iteration order. `key` may be absent.
  [[nodiscard]] Position upper_bound(Key key) const {
    if (size() == 0) return {};
    const std::uint32_t hash = hash_of(key);
    const BlockRef ref = slot_after(key, hash);
    return position(ref.is_null() ? buckets_.next_chain(hash) : ref);
  }

  void start_probe(Probe& probe, Key key) const {
    probe.hash = hash_of(key);
    probe.at = &buckets_.chain(probe.hash);
    probe.advance = probe_ref;
    prefetch_line(probe.at);
  }
  /// Searches for all keys together, one load at a time, and adds their entries to found_entries.
  void run_probes(std::span<const std::remove_cvref_t<Key>> keys) const {
    std::uint32_t hashes[probe_group_size];
    hash_each(keys, hashes);

    const BlockRef* slots[probe_group_size];
    for (std::size_t i = 0; i != keys.size(); ++i) {
      slots[i] = &buckets_.chain(hashes[i]);
      prefetch_line(slots[i]);
    }

    // The lengths of the chains are random, so these loops count instead of branching.
    BlockRef refs[probe_group_size];
    std::size_t active[probe_group_size];
    std::size_t active_count = 0;
    for (std::size_t i = 0; i != keys.size(); ++i) {
      refs[i] = *slots[i];
      prefetch_bytes(&node(refs[i]), block_bytes());
      active[active_count] = i;
      active_count += refs[i].is_null() ? 0U : 1U;
    }
    while (active_count != 0) {
      for (const std::size_t i : std::span(active, std::exchange(active_count, 0))) {
        active[active_count] = i;
        active_count += node(refs[i]).hash == hashes[i] ? 0U : 1U;
      }
      for (const std::size_t i : std::span(active, std::exchange(active_count, 0))) {
        refs[i] = node(refs[i]).next;
        prefetch_bytes(&node(refs[i]), block_bytes());
        active[active_count] = i;
        active_count += refs[i].is_null() ? 0U : 1U;
      }
    }

    const void* const table = identity();
    for (std::size_t i = 0; i != keys.size(); ++i) {
      if (refs[i].is_null()) continue;
      prefetch_strings(entry(refs[i]).first);
      prefetch_strings(entry(refs[i]).second);
      found_entries.add(table, Traits::hash(keys[i]), refs[i]);
    }
  }

  /// Checks that an iterator's position still refers to an entry of this table, and returns it. Traps otherwise.
  [[nodiscard]] Position checked(Position at) const { return {slot_of(at), at.hash}; }
  [[nodiscard]] Position first() const { return position(buckets_.first()); }
  [[nodiscard]] Position next(Position at) const { return position(buckets_.next(slot_of(at))); }

  /// Adds an entry at the place where find_place() has missed its key. The place's hash is 0 if the table was empty.
  Position insert(BlockRef ref, Place place) {
    buckets_.prepare_insert();
    const std::uint32_t hash = place.hash != 0 ? place.hash : hash_of(key_of(ref));
    buckets_.insert(slot_after(key_of(ref), hash), ref, hash);
    return {ref, hash};
  }
  /// Unlinks an entry. The caller frees it.
  void erase(Position at) { buckets_.erase(slot_of(at)); }
  /// Frees the buckets, and calls `free_entry` for each entry.
  void free_all(void (*free_entry)(BlockRef)) const noexcept { buckets_.free_all(free_entry); }
  /// Returns the contents and leaves this table empty.
  HashTable take() noexcept { return std::exchange(*this, {}); }

 private:
  [[nodiscard]] static constexpr std::size_t entry_offset() { return std::max(sizeof(HashNode), alignof(Entry)); }
  [[nodiscard]] static const HashNode& node(BlockRef ref) { return HashBuckets::node(ref); }
  [[nodiscard]] static Key key_of(BlockRef ref) { return Traits::view(entry(ref).first); }
  /// Decides as a search does, which also needs equal hashes. The key's operator== may ignore a field.
  [[nodiscard]] static bool has_key(BlockRef ref, Key key) {
    return Traits::bytes_equal(key_of(ref), key) && Traits::equal(key_of(ref), key);
  }
  [[nodiscard]] const void* identity() const { return &buckets_.secret(); }
  [[nodiscard]] std::uint32_t hash_of(Key key) const {
    return static_cast<std::uint32_t>(Traits::keyed_hash(buckets_.secret(), key));
  }
  void hash_each(std::span<const std::remove_cvref_t<Key>> keys, std::uint32_t* hashes) const {
    if constexpr (IsHashedAsBytes<K> && IsVectorKeySize<sizeof(K)>) {
      siphash13_each<sizeof(K)>(buckets_.secret(), std::as_bytes(keys), hashes);
    } else {
      for (const Key key : keys) *hashes++ = hash_of(key);
    }
  }
  [[nodiscard]] Place search(Key key) const {
    const std::uint32_t hash = hash_of(key);
    BlockRef ref = buckets_.chain(hash);
    for (; !ref.is_null(); ref = node(ref).next) {
      if (node(ref).hash == hash && Traits::equal(key_of(ref), key)) break;
    }
    return {ref, hash};
  }
  [[nodiscard]] static Position position(BlockRef ref) { return {ref, ref.is_null() ? 0 : node(ref).hash}; }

  static void probe_ref(Probe& probe) {
    const BlockRef ref = *static_cast<const BlockRef*>(probe.at);
    probe.advance = ref.is_null() ? nullptr : probe_node;
    probe.at = &node(ref);
    prefetch_bytes(probe.at, block_bytes());
  }
  static void probe_node(Probe& probe) {
    const auto& found = *static_cast<const HashNode*>(probe.at);
    if (found.hash != probe.hash) {
      probe.at = &found.next;
      return probe_ref(probe);
    }
    probe.advance = nullptr;
    const auto& [key, value] =
        *reinterpret_cast<const Entry*>(static_cast<const std::byte*>(probe.at) + entry_offset());
    prefetch_strings(key);
    prefetch_strings(value);
  }

  /// Returns true in a quarantine if another key has taken the block of the entry at `at`.
  [[nodiscard, gnu::always_inline]] static bool is_reused(Position at) {
    return is_test_build && node(at.ref).hash != at.hash && quarantine::contains(&node(at.ref));
  }
  /// Returns the reference that points to the entry at `at`: the head of its bucket, or the previous node's `next`.
  [[nodiscard]] const BlockRef& slot_of(Position at) const {
    require(!at.ref.is_null(), "HashMap iterator is at the end");
    if (size() != 0) {
      for (const BlockRef* slot = &buckets_.chain(at.hash); !slot->is_null(); slot = &node(*slot).next) {
        if (*slot == at.ref && !is_reused(at)) return *slot;
      }
    }
    trap(TrapKind::misuse, "HashMap iterator refers to an erased entry, or its HashMap has moved");
  }
  /// Returns the reference to the first entry after `key` in its chain, or the null reference that ends the chain.
  [[nodiscard]] const BlockRef& slot_after(Key key, std::uint32_t hash) const {
    const BlockRef* slot = &buckets_.chain(hash);
    for (; !slot->is_null(); slot = &node(*slot).next) {
      const std::uint32_t other = node(*slot).hash;
      if (hash == other ? Traits::bytes_less(key, key_of(*slot)) : HashBuckets::is_before(hash, other)) break;
    }
    return *slot;
  }

  HashBuckets buckets_;
};

}  // namespace lockstep::detail
