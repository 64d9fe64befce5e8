package gossip

import (
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"slices"
)

// The message types of memberlist's wire protocol, in the order of its unexported messageType constants.
const (
	pingMsg byte = iota
	indirectPingMsg
	ackRespMsg
	suspectMsg
	aliveMsg
	deadMsg
	pushPullMsg
	compoundMsg
	userMsg
	_ // compressMsg, which is rejected: members do not compress, and a small message can expand enormously
	encryptMsg
	nackRespMsg
	hasCrcMsg
	errMsg
)

// The layout of an encrypted memberlist message: a version byte, an AES-GCM nonce, the ciphertext and the tag.
const (
	encryptionVersion  = 1
	nonceLength        = 12
	tagLength          = 16
	encryptionOverhead = 1 + nonceLength + tagLength
)

const (
	checksumLength     = 4
	minMemberStateSize = 20 // the minimum size of one member's state in a push/pull message
)

// decryptMessage decrypts a message with the first key that authenticates both the message and header, the AES-GCM
// additional data. It returns false if no key does.
func decryptMessage(keys [][]byte, message, header []byte) ([]byte, bool) {
	if len(message) <= encryptionOverhead || message[0] != encryptionVersion {
		return nil, false
	}
	nonce, text := message[1:1+nonceLength], message[1+nonceLength:]
	for _, key := range keys {
		block, err := aes.NewCipher(key)
		if err != nil {
			continue
		}
		aead, err := cipher.NewGCM(block)
		if err != nil {
			continue
		}
		if plain, err := aead.Open(nil, nonce, text, header); err == nil {
			return plain, true
		}
	}
	return nil, false
}

// isSafePacket reports whether a decrypted packet is a single message of a type that members send, or a memberlist
// compound message that bundles only such messages. It rejects nested compound messages, which memberlist would unpack
// without a depth limit.
func isSafePacket(text []byte) bool {
	if text[0] == hasCrcMsg && len(text) > 1+checksumLength {
		text = text[1+checksumLength:]
	}
	if text[0] != compoundMsg {
		return isAllowedSingleMessage(text)
	}
	if len(text) < 2 || len(text) < 2+2*int(text[1]) {
		return false
	}
	count := int(text[1])
	lengths, parts := text[2:2+2*count], text[2+2*count:]
	for i := range count {
		length := int(binary.BigEndian.Uint16(lengths[2*i:]))
		if length > len(parts) || length == 0 || !isAllowedSingleMessage(parts[:length]) {
			return false
		}
		parts = parts[length:]
	}
	return true
}

func isAllowedSingleMessage(text []byte) bool {
	return slices.Contains([]byte{
		pingMsg, indirectPingMsg, ackRespMsg, suspectMsg, aliveMsg, deadMsg, userMsg, nackRespMsg,
	}, text[0])
}

// isSafeStream reports whether a decrypted stream message has a type that members send, and whether its header declares
// no more data than the message contains. The size check is needed because memberlist allocates as much memory as the
// header declares. A push/pull message must also have no user state, since members send none.
func isSafeStream(text []byte) bool {
	switch text[0] {
	case pushPullMsg:
		head, ok := parseHeaderMap(text[1:], "Nodes", "UserStateLen", "Join")
		return ok && head["Nodes"] <= len(text)/minMemberStateSize && head["UserStateLen"] == 0
	case userMsg:
		head, ok := parseHeaderMap(text[1:], "UserMsgLen")
		return ok && head["UserMsgLen"] <= len(text)
	}
	return slices.Contains([]byte{pingMsg, ackRespMsg, errMsg}, text[0])
}

// parseHeaderMap parses the header of a push/pull or user message: a MessagePack map that has exactly the given keys,
// each once.
func parseHeaderMap(b []byte, names ...string) (head map[string]int, ok bool) {
	const emptyMap, text, textMask = 0x80, 0xa0, 0xe0
	if len(b) == 0 || int(b[0]) != emptyMap+len(names) {
		return nil, false
	}
	b = b[1:]
	head = make(map[string]int, len(names))
	for range names {
		if len(b) == 0 || b[0]&textMask != text || len(b) < 1+int(b[0]&^textMask) {
			return nil, false
		}
		length := int(b[0] &^ textMask)
		name := string(b[1 : 1+length])
		value, size := parseMsgpackInt(b[1+length:])
		if size == 0 || !slices.Contains(names, name) {
			return nil, false
		}
		head[name] = value
		b = b[1+length+size:]
	}
	return head, len(head) == len(names)
}

// parseMsgpackInt parses a MessagePack integer or boolean, and returns its value and encoded size. Booleans yield 0.
// The size is 0 for any other type.
func parseMsgpackInt(b []byte) (value, size int) {
	const false_, true_, uint8_, uint16_, uint32_, int8_, int16_, int32_ = 0xc2, 0xc3, 0xcc, 0xcd, 0xce, 0xd0, 0xd1, 0xd2
	if len(b) == 0 {
		return 0, 0
	}
	length := 0
	switch kind := b[0]; {
	case kind < 0x80:
		return int(kind), 1
	case kind == false_ || kind == true_:
		return 0, 1
	case kind == uint8_ || kind == int8_:
		length = 1
	case kind == uint16_ || kind == int16_:
		length = 2
	case kind == uint32_ || kind == int32_:
		length = 4
	}
	if length == 0 || len(b) < 1+length {
		return 0, 0
	}
	for _, x := range b[1 : 1+length] {
		value = value<<8 | int(x)
	}
	return value, 1 + length
}
