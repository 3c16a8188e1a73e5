// SPDX-License-Identifier: Apache-2.0
#include "cluster/transport/peer_channel.hpp"

#include <fmt/format.h>
#include <openssl/crypto.h>
#include <openssl/evp.h>
#include <openssl/hmac.h>

#include <algorithm>
#include <cstring>
#include <utility>

#include "lockstep/detail/assert.hpp"
#include "runtime/io/text_files.hpp"

namespace lockstep::cluster {

namespace {

constexpr char purpose[] = "lockstep peer proof 1";

}  // namespace

Result<ClusterKey> read_cluster_key(const std::string& path) {
  auto text = LOCKSTEP_TRY(io::read_private_file("the cluster key", path));
  if (text.ends_with('\n')) text.pop_back();
  if (text.size() < min_cluster_key_bytes)
    return fail(ErrorCode::usage,
                fmt::format("the cluster key {} has {} bytes, fewer than {}; generate one with 'openssl rand -hex 32'",
                            path, text.size(), min_cluster_key_bytes));
  const auto bytes = std::as_bytes(std::span(text));
  return ClusterKey{bytes.begin(), bytes.end()};
}

PeerProof prove(const ClusterKey& key, PeerSide side, const PeerHello& own, const PeerHello& other) {
  unsigned char wire_bytes[sizeof purpose + 1 + 2 * sizeof(PeerHello)];
  std::memcpy(wire_bytes, purpose, sizeof purpose);
  wire_bytes[sizeof purpose] = static_cast<unsigned char>(side);
  std::memcpy(wire_bytes + sizeof purpose + 1, &own, sizeof own);
  std::memcpy(wire_bytes + sizeof purpose + 1 + sizeof own, &other, sizeof other);
  PeerProof proof;
  unsigned int bytes = 0;
  const auto* const made =
      HMAC(EVP_sha256(), key.data(), static_cast<int>(key.size()), wire_bytes, sizeof wire_bytes, proof.mac, &bytes);
  LOCKSTEP_ASSERT(made != nullptr && bytes == sizeof proof.mac, "HMAC-SHA256 must succeed");
  return proof;
}

bool is_equal(const PeerProof& one, const PeerProof& other) {
  return CRYPTO_memcmp(one.mac, other.mac, sizeof one.mac) == 0;
}

namespace {

/// Size limit for handshake frames. It exceeds the size of PeerHello, so that later versions can add fields.
constexpr std::size_t max_handshake_bytes = 1024;

/// Detects a peer that speaks TLS on a plaintext channel. What was read as a frame length is then the start of a TLS
/// handshake or alert record (type, then version 3.x).
bool is_tls(std::uint32_t length) {
  const std::uint32_t kind_and_version = length & 0xffffU;
  return length > max_handshake_bytes && (kind_and_version == 0x0316 || kind_and_version == 0x0315);
}

}  // namespace

PeerChannel::PeerChannel(const Self& self, PeerSide side, const std::uint8_t (&nonce)[32], consensus::NodeId dialed)
    : self_(self), side_(side), dialed_(dialed), hello_(self.hello), body_(max_handshake_bytes) {
  std::ranges::copy(nonce, hello_.nonce);
  if (side_ == PeerSide::dialer) write_frame(PeerFrameKind::hello, object_bytes(hello_), output_);
}

std::size_t PeerChannel::max_body() const {
  return stage_ > Stage::proof ? self_.max_body : max_handshake_bytes;
}

std::size_t PeerChannel::max_sent_body() const {
  return has_same_release() ? self_.max_body : max_body_bytes(peer_.max_batch_bytes);
}

bool PeerChannel::has_conflicting_program(const PeerHello& peer) const {
  return peer.frozen_batch == hello_.frozen_batch &&
         (peer.application != hello_.application || peer.schema_id != hello_.schema_id);
}

[[gnu::noinline]] void PeerChannel::fail_with(std::string_view why) {
  fault_ = why;
}

std::size_t PeerChannel::take(std::span<const std::byte> bytes) {
  frame_.reset();
  if (bytes.empty()) return 0;

  const std::size_t header_bytes = fault_.empty() && got_ < sizeof header_ ? take_header(bytes) : 0;
  if (!fault_.empty() || got_ < sizeof header_) return bytes.size();

  const std::size_t missing_bytes = sizeof header_ + header_.length - got_;
  const std::size_t body_bytes = std::min(missing_bytes, bytes.size() - header_bytes);
  std::memcpy(body_.data() + (got_ - sizeof header_), bytes.data() + header_bytes, body_bytes);
  got_ += body_bytes;

  if (body_bytes == missing_bytes) finish_frame();
  return fault_.empty() ? header_bytes + body_bytes : bytes.size();
}

/// Returns the number of bytes that belong to the frame's header.
inline std::size_t PeerChannel::take_header(std::span<const std::byte> bytes) {
  const std::size_t part = std::min(sizeof header_ - got_, bytes.size());
  if (part == sizeof header_) [[likely]]
    std::memcpy(&header_, bytes.data(), sizeof header_);
  else
    std::memcpy(reinterpret_cast<std::byte*>(&header_) + got_, bytes.data(), part);
  got_ += part;

  if (stage_ == Stage::hello && got_ >= sizeof header_.length && is_tls(header_.length))
    fail_with("peer uses TLS, but this node has no certificate; set [cluster] certificate on all members or on none");
  else if (got_ == sizeof header_ && !is_valid(header_, max_body()))
    fail_with("invalid frame header");
  return part;
}

inline void PeerChannel::finish_frame() {
  got_ = 0;
  const std::span<const std::byte> body = body_.span().first(header_.length);
  if (!is_valid(header_, body)) return fail_with("frame checksum mismatch");
  if (stage_ == Stage::hello && header_.kind == PeerFrameKind::hello) return take_hello(body);
  if (stage_ == Stage::proof && header_.kind == PeerFrameKind::proof) return take_proof(body);
  if (stage_ == Stage::manifest && header_.kind == PeerFrameKind::manifest) return take_manifest(body);
  if (stage_ != Stage::open || header_.kind == PeerFrameKind::hello || header_.kind == PeerFrameKind::proof)
    return fail_with("unexpected frame kind");
  frame_ = Frame{header_.kind, body};
}

void PeerChannel::take_hello(std::span<const std::byte> body) {
  PeerHello hello;
  std::memcpy(static_cast<void*>(&hello), body.data(), std::min(body.size(), sizeof hello));
  if (body.size() < sizeof hello && hello.version == peer_version) return fail_with("hello frame is too short");

  const PeerHello& own = hello_;
  if (hello.magic != peer_magic || hello.cluster_id != own.cluster_id)
    return fail_with("peer belongs to another cluster");
  if (hello.version != peer_version)
    return fail_with(
        fmt::format("peer uses protocol version {}, but this node uses version {}", hello.version, peer_version));

  const auto is_one_of = [&](const std::vector<consensus::NodeId>& nodes) {
    return std::ranges::contains(nodes, hello.node);
  };
  if (hello.node == own.node || !(is_one_of(self_.members) || is_one_of(self_.removed) || self_.accepts_non_members) ||
      (dialed_ != 0 && hello.node != dialed_))
    return fail_with(fmt::format("peer unexpectedly identifies as node {}", hello.node));
  if (hello.is_empty != 0 && is_one_of(self_.voters))
    return fail_with(
        fmt::format("node {} is a voter with an empty directory, so its votes are lost; remove it with 'lockstep "
                    "cluster remove', start it with [cluster] join = true and add it again",
                    hello.node));

  const bool same_program = hello.frozen_batch == own.frozen_batch && !has_conflicting_program(hello);
  if (has_conflicting_program(hello) && self_.manifest == nullptr)
    return fail_with(fmt::format("node {} runs another program; use the same executable on all members", hello.node));
  if (same_program && hello.genesis != own.genesis)
    return fail_with(fmt::format("node {} has another genesis (first log entry): {}, expected {}", hello.node,
                                 hello.genesis.short_hex(), own.genesis.short_hex()));
  if (hello.hash_secret_id != 0 && own.hash_secret_id != 0 && hello.hash_secret_id != own.hash_secret_id)
    return fail_with(
        fmt::format("node {} has another hash secret, so its data belongs to another cluster with the same name; check "
                    "its data directory",
                    hello.node));

  if (same_program && hello.build != own.build && hello.upgrades == 0 && own.upgrades == 0)
    return fail_with(
        fmt::format("node {} runs build {}, but this node runs {}; use the same executable on all members, or set "
                    "[cluster] upgrade = true on the new build for a rolling upgrade",
                    hello.node, hello.build.text(), own.build.text()));
  if (same_program && (hello.batch_buffers != own.batch_buffers || hello.max_batch_bytes != own.max_batch_bytes))
    return fail_with(
        fmt::format("node {} has {} batch buffers of {} bytes, but this node has {} of {} bytes; use the same "
                    "[batches] buffers, [batches] max_bytes and [limits] max_frame_bytes on all members",
                    hello.node, hello.batch_buffers, hello.max_batch_bytes, own.batch_buffers, own.max_batch_bytes));
  if (hello.durability != own.durability)
    return fail_with(
        fmt::format("node {} has another [node] durability than this node; use the same on all members", hello.node));

  peer_ = hello;
  stage_ = Stage::proof;
  if (side_ == PeerSide::dialer)
    send_proof();
  else
    write_frame(PeerFrameKind::hello, object_bytes(hello_), output_);
}

void PeerChannel::send_proof() {
  write_frame(PeerFrameKind::proof, object_bytes(prove(self_.key, side_, hello_, peer_)), output_);
}

void PeerChannel::take_proof(std::span<const std::byte> body) {
  PeerProof proof;
  if (body.size() != sizeof proof) return fail_with("authentication frame has the wrong length");
  std::memcpy(&proof, body.data(), sizeof proof);
  const PeerSide other = side_ == PeerSide::dialer ? PeerSide::acceptor : PeerSide::dialer;
  if (!is_equal(proof, prove(self_.key, other, peer_, hello_)))
    return fail_with(fmt::format("authentication failed: node {} has another cluster key", peer_.node));
  if (side_ == PeerSide::acceptor) send_proof();
  stage_ = has_conflicting_program(peer_) ? Stage::manifest : Stage::open;
  body_ = AlignedBuffer(self_.max_body);
  if (stage_ == Stage::manifest && side_ == PeerSide::dialer)
    write_frame(PeerFrameKind::manifest, self_.manifest->encode(), output_);
}

void PeerChannel::take_manifest(std::span<const std::byte> body) {
  const auto other = Manifest::decode(body);
  fail_with(fmt::format("node {} runs another program, in which {}. Use the same executable on all members", peer_.node,
                        other ? summarize_changes(*self_.manifest, *other) : other.error()));
}

}  // namespace lockstep::cluster
