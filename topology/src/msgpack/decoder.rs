//! Passes the tokens of MessagePack to serde's visitors.
//!
//! The generic methods are compiled for each decoded type, so they leave all work to the methods of
//! [`Decoder`] and [`Items`]. Each one calls only the visitor's method for the expected kind of value: for a
//! struct, the compiler then generates the code that reads a map, but none for an array or a number.
//! The larger methods have `#[inline(never)]`: if a dependency has already compiled such a method for a type,
//! the compiler calls that code instead of generating it again.

use rmp::Marker;
use serde::{
    Deserializer,
    de::{
        DeserializeSeed, EnumAccess, Error, Expected, MapAccess, SeqAccess, VariantAccess, Visitor,
    },
    forward_to_deserialize_any,
};

use super::{
    DecodeError,
    token::{self, Token},
};

/// Maximum number of arrays, maps and variants within each other, because each level needs room on the stack.
/// JSON from users, which is the deepest data, has at most 128 levels.
pub(super) const DEPTH_MAX: u16 = 1023;

pub(super) struct Decoder<'de> {
    rest: &'de [u8],
    /// Number of arrays, maps and variants that are open.
    depth: u16,
}

/// The items of an open array, or the pairs of an open map.
struct Items<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    unread: u32,
}

/// A variant of an enum: only its name, or a map with one pair of name and content.
struct Variant<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    has_content: bool,
}

impl<'de> Decoder<'de> {
    pub(super) fn new(bytes: &'de [u8]) -> Self {
        Self { rest: bytes, depth: 0 }
    }

    /// Returns the bytes that have not been decoded yet.
    pub(super) fn rest(&self) -> &'de [u8] {
        self.rest
    }

    fn token(&mut self) -> Result<Token<'de>, DecodeError> {
        Token::read(&mut self.rest)
    }

    /// Removes the next byte if it is this marker, and tells whether it was.
    fn take_marker(&mut self, marker: Marker) -> bool {
        let rest = self.rest.strip_prefix(&[marker.to_u8()]);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn text(&mut self, expected: &dyn Expected) -> Result<&'de str, DecodeError> {
        match Token::read(&mut self.rest)? {
            Token::String(bytes) | Token::Bytes(bytes) => str::from_utf8(bytes)
                .map_err(|error| DecodeError::new(&format_args!("a text is not UTF-8: {error}"))),
            other => Err(DecodeError::invalid_type(other.describe(), expected)),
        }
    }

    fn open_array(&mut self, expected: &dyn Expected) -> Result<Items<'_, 'de>, DecodeError> {
        match self.token()? {
            Token::Array(len) => self.open(len),
            other => Err(DecodeError::invalid_type(other.describe(), expected)),
        }
    }

    fn open_map(&mut self, expected: &dyn Expected) -> Result<Items<'_, 'de>, DecodeError> {
        match self.token()? {
            Token::Map(len) => self.open(len),
            other => Err(DecodeError::invalid_type(other.describe(), expected)),
        }
    }

    fn open(&mut self, len: u32) -> Result<Items<'_, 'de>, DecodeError> {
        self.descend()?;
        Ok(Items { decoder: self, unread: len })
    }

    fn descend(&mut self) -> Result<(), DecodeError> {
        if self.depth == DEPTH_MAX {
            return Err(DecodeError::new(&"depth limit exceeded"));
        }
        self.depth += 1;
        Ok(())
    }

    /// Reads up to the name of a variant.
    fn open_variant(&mut self) -> Result<Variant<'_, 'de>, DecodeError> {
        self.descend()?;
        let mut rest = self.rest;
        let has_content = match Token::read(&mut rest)? {
            Token::Map(1) => true,
            Token::Map(len) => {
                return Err(DecodeError::invalid_length(len as usize, &"one variant"));
            }
            _ => false,
        };
        if has_content {
            self.rest = rest;
        }
        Ok(Variant { decoder: self, has_content })
    }
}

impl Items<'_, '_> {
    /// Tells whether there is another item, and counts it as read.
    #[inline]
    fn advance(&mut self) -> bool {
        let has_item = self.unread > 0;
        self.unread -= u32::from(has_item);
        has_item
    }

    /// Returns how many items to allocate room for. Each item needs a byte, so a damaged length is limited.
    fn capacity(&self) -> usize {
        self.decoder.rest.len().min(self.unread as usize)
    }

    /// Fails if the visitor has left items unread, as a pair does in an array of three.
    fn close(self) -> Result<(), DecodeError> {
        self.decoder.depth -= 1;
        match self.unread {
            0 => Ok(()),
            unread => Err(DecodeError::new(&format_args!("{unread} more items than expected"))),
        }
    }
}

impl<'a, 'de> Variant<'a, 'de> {
    /// Returns the decoder of the variant's content.
    fn content(self) -> Result<&'a mut Decoder<'de>, DecodeError> {
        if self.has_content {
            Ok(self.decoder)
        } else {
            Err(DecodeError::new(&"a variant lacks its content"))
        }
    }
}

impl<'de> Deserializer<'de> for &mut Decoder<'de> {
    type Error = DecodeError;

    fn is_human_readable(&self) -> bool {
        false
    }

    #[inline(never)]
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        let start = self.rest;
        match self.token()? {
            Token::Nil => visitor.visit_unit(),
            Token::Bool(flag) => visitor.visit_bool(flag),
            Token::Unsigned(number) => visitor.visit_u64(number),
            Token::Signed(number) => visitor.visit_i64(number),
            Token::F32(number) => visitor.visit_f32(number),
            Token::F64(number) => visitor.visit_f64(number),
            Token::String(bytes) => match str::from_utf8(bytes) {
                Ok(text) => visitor.visit_borrowed_str(text),
                Err(_) => visitor.visit_borrowed_bytes(bytes),
            },
            Token::Bytes(bytes) => visitor.visit_borrowed_bytes(bytes),
            Token::Array(_) => {
                self.rest = start;
                self.deserialize_seq(visitor)
            }
            Token::Map(_) => {
                self.rest = start;
                self.deserialize_map(visitor)
            }
        }
    }

    forward_to_deserialize_any! { bool u8 u16 u32 u64 i8 i16 i32 i64 f32 f64 char bytes byte_buf unit }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        let text = self.text(&visitor)?;
        visitor.visit_borrowed_str(text)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        self.deserialize_str(visitor)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        visitor.visit_borrowed_str(self.text(&"the name of a field or a variant")?)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        if self.take_marker(Marker::Null) { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    /// The encoder writes a struct without fields as an empty array.
    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        if self.take_marker(Marker::FixArray(0)) {
            visitor.visit_unit()
        } else {
            self.deserialize_any(visitor)
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        visitor.visit_newtype_struct(self)
    }

    #[inline(never)]
    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        let mut items = self.open_array(&visitor)?;
        let value = visitor.visit_seq(&mut items)?;
        items.close()?;
        Ok(value)
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        _len: usize,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _len: usize,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        self.deserialize_seq(visitor)
    }

    #[inline(never)]
    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        let mut pairs = self.open_map(&visitor)?;
        let value = visitor.visit_map(&mut pairs)?;
        pairs.close()?;
        Ok(value)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        self.deserialize_map(visitor)
    }

    #[inline(never)]
    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        let value = visitor.visit_enum(self.open_variant()?);
        self.depth -= 1;
        value
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        token::skip_value(&mut self.rest)?;
        visitor.visit_unit()
    }
}

impl<'de> SeqAccess<'de> for &mut Items<'_, 'de> {
    type Error = DecodeError;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, DecodeError> {
        if self.advance() { seed.deserialize(&mut *self.decoder).map(Some) } else { Ok(None) }
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.capacity())
    }
}

impl<'de> MapAccess<'de> for &mut Items<'_, 'de> {
    type Error = DecodeError;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, DecodeError> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(
        &mut self,
        seed: V,
    ) -> Result<V::Value, DecodeError> {
        seed.deserialize(&mut *self.decoder)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.capacity())
    }
}

impl<'de> EnumAccess<'de> for Variant<'_, 'de> {
    type Error = DecodeError;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(
        self,
        seed: V,
    ) -> Result<(V::Value, Self), DecodeError> {
        Ok((seed.deserialize(&mut *self.decoder)?, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'_, 'de> {
    type Error = DecodeError;

    fn unit_variant(self) -> Result<(), DecodeError> {
        if self.has_content && !self.decoder.take_marker(Marker::Null) {
            return Err(DecodeError::new(&"a variant has unexpected content"));
        }
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(
        self,
        seed: T,
    ) -> Result<T::Value, DecodeError> {
        seed.deserialize(self.content()?)
    }

    fn tuple_variant<V: Visitor<'de>>(
        self,
        _len: usize,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        self.content()?.deserialize_seq(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        _fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        self.content()?.deserialize_map(visitor)
    }
}
