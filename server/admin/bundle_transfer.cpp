// SPDX-License-Identifier: Apache-2.0
#include "server/admin/bundle_transfer.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <filesystem>
#include <map>
#include <ranges>

#include "base/json_text.hpp"
#include "base/text.hpp"
#include "journal/disk/disk.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/format/hash_log.hpp"
#include "replay/core/bundle.hpp"
#include "runtime/storage/checkpoint_agent.hpp"

namespace lockstep {
namespace {

// The evidence file (a record of recent handler calls) is sent in parts of this size, which bounds the memory of a
// request.
constexpr std::uint64_t evidence_part_bytes = 1 << 20;
constexpr std::size_t max_bundle_checkpoints = 4096;

Result<HttpResponse> read_bundle(const std::filesystem::path& bundle, const HttpRequest& request) {
  PosixDisk disk;
  const auto file = LOCKSTEP_TRY(OwnedFile::open(disk, evidence_path(bundle), OpenMode::read));
  const std::uint64_t size = LOCKSTEP_TRY(disk.size(file.id()));

  if (request.path == "/bundle") {
    const ClusterId cluster_id = LOCKSTEP_TRY(load_hard_state(disk, bundle)).cluster_id;
    HashResponse hashes{{cluster_id, 0, {}}, {}};
    const std::vector<HashEntry> entries = LOCKSTEP_TRY(read_hash_log(disk, bundle)).entries;
    for (const HashEntry& entry : std::views::reverse(entries) | std::views::take(max_bundle_checkpoints))
      if (hashes.checkpoints.empty() || entry.index < hashes.checkpoints.back().batch)
        hashes.checkpoints.push_back(checkpoint_of(entry));
    std::ranges::reverse(hashes.checkpoints);

    nlohmann::json page = parse_json(encode_hash_response(hashes));
    page.update({{"name", bundle.filename().string()}, {"evidence_bytes", size}});
    return HttpResponse{200, json_text(page), "application/json"};
  }

  std::map<std::string, std::string> parameters(request.query.begin(), request.query.end());
  const auto offset = parse_decimal<std::uint64_t>(parameters["offset"]);
  if (!offset || *offset >= size) return HttpResponse{400, "'offset' must be a byte offset within the evidence file\n"};
  if (parameters["name"] != bundle.filename().string())
    return HttpResponse{410, "the member has saved newer divergence diagnostics; repeat the command\n"};

  std::string part(std::min(evidence_part_bytes, size - *offset), '\0');
  if (LOCKSTEP_TRY(disk.read(file.id(), *offset, std::as_writable_bytes(std::span(part)))) != part.size())
    return fail(ErrorCode::corrupt, "the divergence bundle's evidence file was truncated while it was being read");
  return HttpResponse{200, std::move(part), "application/octet-stream"};
}

}  // namespace

HttpResponse answer_bundle_request(const std::string& data, const HttpRequest& request) {
  const auto bundle = newest_bundle(data);
  if (!bundle) return {410, "the node has no divergence bundle (diagnostics saved when state hashes differ)\n"};
  auto response = read_bundle(*bundle, request);
  return response ? std::move(*response) : HttpResponse{410, response.error().message + '\n'};
}

Result<RemoteBundle> fetch_bundle(const AdminAddress& at) {
  const int timeout_ms = default_timeout_ms(5000);
  const std::string body = LOCKSTEP_TRY(admin_get(at, "/bundle", timeout_ms));
  HashResponse hashes = LOCKSTEP_TRY(decode_hash_response(body));
  nlohmann::json page = parse_json(body);
  const nlohmann::json name = page["name"], size = page["evidence_bytes"];
  const auto invalid = [&] {
    return fail(ErrorCode::incomplete, at.text() + ": the reply does not contain a valid divergence bundle");
  };
  if (!name.is_string() || !size.is_number_unsigned() || size.get<std::uint64_t>() > max_evidence_file_bytes)
    return invalid();
  std::vector<std::byte> bytes;
  while (bytes.size() < size.get<std::uint64_t>()) {
    const std::string path = fmt::format("/bundle/evidence?name={}&offset={}", name.get<std::string>(), bytes.size());
    const std::string part = LOCKSTEP_TRY(admin_get(at, path, timeout_ms));
    if (part.empty()) return invalid();
    const auto received = std::as_bytes(std::span(part));
    bytes.append_range(received);
  }
  Evidence evidence = LOCKSTEP_TRY(Evidence::decode(std::move(bytes)));
  return RemoteBundle{std::move(hashes), std::move(evidence)};
}

}  // namespace lockstep
