// SPDX-License-Identifier: Apache-2.0
#pragma once

/// HashTable is the index of a HashMap. Each entry is stored in its own block, after a HashNode, and never moves.
/// Entries with equal hashes are sorted by the bytes of their keys, so the iteration order depends only on the set of
/// keys and on the hash secret.

#include "lockstep/detail/hash_buckets.hpp"
#include "lockstep/detail/key.hpp"
#include "lockstep/detail/probe.hpp"

namespace lockstep::detail {

template <class K, class V>
class HashTable {
  using Traits = KeyTraits<K>;
  using Key = KeyArg<K>;

 public:
  using Entry = std::pair<const K, V>;
  static constexpr bool is_ordered = false;

  /// Identifies an entry, or the end if `link` is null.
  struct Position {
    Link link = {};
    std::uint32_t hash = 0;
  };

  using Place = Position;  ///< The result of a search, which has the key's hash even if the key is absent.

  [[nodiscard]] static constexpr std::size_t block_bytes() { return entry_offset() + sizeof(Entry); }
  [[nodiscard]] static Entry& entry(Link link) {
    return *reinterpret_cast<Entry*>(block_at<std::byte>(link) + entry_offset());
  }
  [[nodiscard]] std::size_t size() const { return buckets_.size(); }

  [[nodiscard]] Position find(Key key) const {
    if (size() == 0) return {};
    const std::uint32_t hash = hash_of(key);
    Link link = buckets_.chain(hash);
    for (; !link.is_null(); link = node(link).next) {
      if (node(link).hash == hash && Traits::equal(key_of(link), key)) break;
    }
    return {link, hash};
  }
  [[nodiscard]] Place find_place(Key key) const { return find(key); }
  [[nodiscard]] static Position position_of(Place found) { return found; }
  /// Returns the first entry after `key` in iteration order. `key` may be absent.
  [[nodiscard]] Position upper_bound(Key key) const {
    if (size() == 0) return {};
    const std::uint32_t hash = hash_of(key);
    const Link link = slot_after(key, hash);
    return position(link.is_null() ? buckets_.next_chain(hash) : link);
  }

  void start_probe(Probe& probe, Key key) const {
    probe.hash = hash_of(key);
    probe.at = &buckets_.chain(probe.hash);
    probe.advance = probe_link;
    __builtin_prefetch(probe.at);
  }

  /// Checks that an iterator's position still refers to an entry of this table, and returns it. Traps otherwise.
  [[nodiscard]] Position checked(Position at) const { return {slot_of(at), at.hash}; }
  [[nodiscard]] Position first() const { return position(buckets_.first()); }
  [[nodiscard]] Position next(Position at) const { return position(buckets_.next(slot_of(at))); }

  /// Adds an entry at the place where find_place() has missed its key. The place's hash is 0 if the table was empty.
  Position insert(Link link, Place place) {
    buckets_.prepare_insert();
    const std::uint32_t hash = place.hash != 0 ? place.hash : hash_of(key_of(link));
    buckets_.insert(slot_after(key_of(link), hash), link, hash);
    return {link, hash};
  }
  /// Unlinks an entry. The caller frees it.
  void erase(Position at) { buckets_.erase(slot_of(at)); }
  /// Frees the buckets, and calls `free_entry` for each entry.
  void free_all(void (*free_entry)(Link)) const noexcept { buckets_.free_all(free_entry); }
  /// Returns the contents and leaves this table empty.
  HashTable take() noexcept { return std::exchange(*this, {}); }

 private:
  [[nodiscard]] static constexpr std::size_t entry_offset() { return std::max(sizeof(HashNode), alignof(Entry)); }
  [[nodiscard]] static const HashNode& node(Link link) { return HashBuckets::node(link); }
  [[nodiscard]] static Key key_of(Link link) { return Traits::view(entry(link).first); }
  [[nodiscard]] std::uint32_t hash_of(Key key) const {
    return static_cast<std::uint32_t>(Traits::keyed_hash(buckets_.secret(), key));
  }
  [[nodiscard]] static Position position(Link link) { return {link, link.is_null() ? 0 : node(link).hash}; }

  static void probe_link(Probe& probe) {
    const Link link = *static_cast<const Link*>(probe.at);
    probe.advance = link.is_null() ? nullptr : probe_node;
    probe.at = &node(link);
    prefetch_bytes(probe.at, block_bytes());
  }
  static void probe_node(Probe& probe) {
    const auto& found = *static_cast<const HashNode*>(probe.at);
    if (found.hash != probe.hash) {
      probe.at = &found.next;
      return probe_link(probe);
    }
    probe.advance = nullptr;
    const auto& [key, value] =
        *reinterpret_cast<const Entry*>(static_cast<const std::byte*>(probe.at) + entry_offset());
    prefetch_strings(key);
    prefetch_strings(value);
  }

  /// Returns the link that points to the entry at `at`: the head of its bucket, or the previous node's `next`.
  [[nodiscard]] const Link& slot_of(Position at) const {
    require(!at.link.is_null(), "HashMap iterator is at the end");
    if (size() != 0) {
      for (const Link* slot = &buckets_.chain(at.hash); !slot->is_null(); slot = &node(*slot).next) {
        if (*slot == at.link) return *slot;
      }
    }
    trap(TrapKind::misuse, "HashMap iterator refers to an erased entry, or its HashMap has moved");
  }
  /// Returns the link to the first entry after `key` in its chain, or the null link that ends the chain.
  [[nodiscard]] const Link& slot_after(Key key, std::uint32_t hash) const {
    const Link* slot = &buckets_.chain(hash);
    for (; !slot->is_null(); slot = &node(*slot).next) {
      const std::uint32_t other = node(*slot).hash;
      if (hash == other ? Traits::bytes_less(key, key_of(*slot)) : HashBuckets::is_before(hash, other)) break;
    }
    return *slot;
  }

  HashBuckets buckets_;
};

}  // namespace lockstep::detail
