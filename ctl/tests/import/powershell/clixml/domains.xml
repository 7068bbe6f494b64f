<Objs Version="1.1.0.1" xmlns="http://schemas.microsoft.com/powershell/2004/04">
  <Obj RefId="0">
    <TN RefId="0">
      <T>Deserialized.Microsoft.Exchange.Data.AcceptedDomain</T>
      <T>Deserialized.System.Object</T>
    </TN>
    <ToString>Microsoft.Exchange.Data.AcceptedDomain</ToString>
    <Props>
      <Obj N="DomainName" RefId="1">
        <TN RefId="1">
          <T>Deserialized.Microsoft.Exchange.Data.SmtpDomainWithSubdomains</T>
          <T>Deserialized.System.Object</T>
        </TN>
        <ToString>corp.example</ToString>
        <Props>
          <S N="Address">corp.example</S>
          <B N="IncludeSubDomains">false</B>
          <S N="Domain">corp.example</S>
          <S N="SmtpDomain">corp.example</S>
          <B N="IsStar">false</B>
        </Props>
      </Obj>
      <Obj N="DomainType" RefId="2">
        <TN RefId="2">
          <T>Deserialized.Microsoft.Exchange.Data.AcceptedDomainType</T>
          <T>Deserialized.System.Enum</T>
          <T>Deserialized.System.ValueType</T>
          <T>Deserialized.System.Object</T>
        </TN>
        <ToString>Authoritative</ToString>
        <I32>0</I32>
      </Obj>
      <S N="Name">Corp</S>
    </Props>
  </Obj>
  <Obj RefId="3">
    <TNRef RefId="0" />
    <ToString>Microsoft.Exchange.Data.AcceptedDomain</ToString>
    <Props>
      <Obj N="DomainName" RefId="4">
        <TNRef RefId="1" />
        <ToString>*.branch.example</ToString>
        <Props>
          <S N="Address">*.branch.example</S>
          <B N="IncludeSubDomains">true</B>
          <S N="Domain">branch.example</S>
          <S N="SmtpDomain">branch.example</S>
          <B N="IsStar">false</B>
        </Props>
      </Obj>
      <Obj N="DomainType" RefId="5">
        <TNRef RefId="2" />
        <ToString>InternalRelay</ToString>
        <I32>2</I32>
      </Obj>
      <S N="Name">Branches</S>
    </Props>
  </Obj>
</Objs>